# Build from the repository root: docker build -f deploy/Dockerfile -t piccolo:0.5.0 .
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked --package piccolo && strip target/dist/piccolo

FROM debian:bookworm-slim
RUN groupadd --gid 10001 piccolo \
    && useradd --uid 10001 --gid piccolo --home-dir /data --no-create-home --no-log-init piccolo \
    && install -d -o piccolo -g piccolo /data
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /src/target/dist/piccolo /usr/local/bin/piccolo
# Clients outside the container are refused until PICCOLO_REDIS_PASSWORD is set.
# The peer port stays on loopback until PICCOLO_DISCOVERY_BIND_HOST is set.
ENV PICCOLO_NODE_DATA_DIR=/data \
    PICCOLO_NODE_STRICT_PORTS=true \
    PICCOLO_REDIS_BIND_HOST=0.0.0.0 \
    PICCOLO_HTTP_BIND_HOST=0.0.0.0
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 6379 8379 19919
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["piccolo", "health"]
ENTRYPOINT ["piccolo"]
