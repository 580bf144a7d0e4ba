# Scrapes a three-node cluster. The rules and the Grafana dashboard identify a cluster by its job and its namespace label, if any.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: piccolo
    # ACL SETUSER prometheus on >PASSWORD +info
    basic_auth:
      username: prometheus
      password_file: piccolo-password
    # A DNS name must be the node's advertised host, or in http.allowed_hosts.
    static_configs:
      - targets: ["10.0.0.1:8379", "10.0.0.2:8379", "10.0.0.3:8379"]
