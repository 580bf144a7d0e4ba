"""The decisions of the chart's shell scripts, with `piccolo`, DNS and `sleep` mocked."""

import os
import subprocess

import pytest

from support.manifests import DEPLOY

STILL_WAITING = 99
MOCKS = rf"""
has() {{ echo " $1 " | grep -q " $2 "; }}
getent() {{ name=${{2%%.*}}; has "$PODS ready kubernetes" "${{name#piccolo-}}"; }}
sleep() {{ sleeps=$((sleeps + 1)); [ $sleeps -lt 8 ] || exit {STILL_WAITING}; }}
piccolo() {{
  if [ "$1" = node ]; then echo "$3" >>removals; eval "$DURING_REMOVAL"; return; fi
  case $3 in
    unix:*) pod=$PICCOLO_NODE_NAME ;;
    *) pod=${{3%%.*}}; has "$PORTS" "${{3##*:}}" || return 1 ;;
  esac
  has "$PODS" "${{pod#piccolo-}}" || return 1
  case $1 in
    health) has "$READY" "${{pod#piccolo-}}" || return 3 ;;
    status) [ -n "$STATUS" ] && echo "$STATUS" ;;
  esac
}}
"""
FULL_DISK = "  piccolo-{} rejects writes: its disk is full\n".format
STUCK = "  piccolo-{} is behind and not advancing: unless it is receiving a snapshot, check its disk\n".format


def status(count, notes=""):
    nodes = "".join(f"piccolo-{ordinal}  id{ordinal}\n" for ordinal in range(count))
    shards = "shard  leader  voters\n0  piccolo-0  piccolo-0, piccolo-1, piccolo-2"
    return f"cluster 1: ok\n{notes}\nnode  id\n{nodes}\n{shards}"


@pytest.fixture
def run(tmp_path):
    """`PODS` and `READY` list ordinals, `PORTS` are open on each pod, and an empty `STATUS` is a failed login."""

    def run(script, **variables):
        text = "".join((DEPLOY / f"helm/scripts/{name}.sh").read_text() for name in ("check-tls", "members", script))
        text = text.replace("/tmp/", "./").replace("/data/", "./")
        env = {"PATH": os.environ["PATH"], "SERVICE": "piccolo", "PEERS": "peers", "PICCOLO_NODE_NAME": "piccolo-2"}
        env |= {"CLIENT_PORT": "6379", "TLS_MODE": "off", "REPLICAS": "3", "CURRENT_REPLICAS": "0"}
        env |= {"PODS": "0 1 2", "READY": "0 1 2", "PORTS": "6379", "STATUS": status(3), **variables}
        how = {"cwd": tmp_path, "env": env, "capture_output": True, "text": True}
        return subprocess.run(["sh", "-c", MOCKS + text], check=False, **how)

    return run


@pytest.mark.parametrize(
    "variables, waits",
    [
        pytest.param({}, False, id="healthy"),
        pytest.param({"READY": "1 2"}, True, id="peer down"),
        pytest.param({"STATUS": ""}, False, id="no login, healthy"),
        pytest.param({"STATUS": "", "PODS": "1 2"}, True, id="no login, seed pending"),
        pytest.param({"STATUS": "", "PODS": "0 1 2 3"}, True, id="no login, fourth down"),
        pytest.param({"STATUS": "", "PODS": "0 1 2 4", "READY": "0 1 2 4"}, True, id="no login, fourth pending"),
        pytest.param({"STATUS": "", "READY": ""}, False, id="no login, no quorum"),
        pytest.param({"STATUS": status(3, FULL_DISK(1))}, True, id="peer full"),
        pytest.param({"STATUS": status(3, FULL_DISK(1) + FULL_DISK(2))}, False, id="both full"),
        pytest.param({"STATUS": status(11, FULL_DISK(10))}, False, id="unrelated node full"),
        pytest.param({"STATUS": status(3, STUCK(1))}, True, id="peer stuck"),
        pytest.param({"STATUS": status(4, STUCK(3))}, True, id="a stuck node may hide another"),
        pytest.param({"STATUS": status(3, STUCK(2))}, False, id="itself stuck"),
    ],
)
def test_a_pod_waits_while_the_quorum_needs_it(run, variables, waits):
    assert run("pre-stop", **variables).returncode == (STILL_WAITING if waits else 0)


@pytest.mark.parametrize("confirmation", ["0", "4"])
def test_nodes_are_removed_only_if_confirmed(run, tmp_path, confirmation):
    result = run("scale-down", STATUS=status(5), SCALE_DOWN_TO=confirmation)
    assert result.returncode == 1 and "scaleDownTo=3" in result.stderr
    assert run("scale-down", STATUS=status(5), SCALE_DOWN_TO="3").returncode == 0
    assert (tmp_path / "removals").read_text() == "id4\nid3\n"


@pytest.mark.parametrize(
    "variables",
    [{"STATUS": status(4)}, {"STATUS": "", "PODS": "3"}, {"PODS": "", "CURRENT_REPLICAS": "4"}],
    ids=["status", "dns", "statefulset"],
)
def test_an_outage_allows_an_upgrade_but_no_scale_down(run, tmp_path, variables):
    result = run("scale-down", READY="", SCALE_DOWN_TO="3", **variables)
    assert result.returncode == 1 and "cannot remove piccolo-3" in result.stderr
    assert run("scale-down", READY="", REPLICAS="4", **variables).returncode == 0
    assert not (tmp_path / "removals").exists()


def test_a_deleted_job_starts_no_further_removal(run, tmp_path):
    assert run("scale-down", STATUS=status(5), SCALE_DOWN_TO="3", DURING_REMOVAL="kill $$").returncode == 143
    assert (tmp_path / "removals").read_text() == "id4\n"


@pytest.mark.parametrize("ready", ["0 1 2", ""])
@pytest.mark.parametrize("ports, refused", [("6379", "required"), ("6380", "off"), ("6379 6380", None), ("", None)])
def test_tls_must_pass_through_optional(run, ports, refused, ready):
    for mode in ("off", "optional", "required"):
        result = run("scale-down", PORTS=ports, READY=ready, TLS_MODE=mode)
        assert result.returncode == (mode == refused) == ("tls.mode=optional" in result.stderr)


def test_a_returning_pod_keeps_the_data_of_every_removal(run, tmp_path):
    for content in ("first", "second"):
        (tmp_path / "node-19919").mkdir()
        (tmp_path / "node-19919/identity").write_text(content)
        # A node that is not ready may not know all members.
        for ready in ("", "0"):
            assert run("reuse-volume", PICCOLO_NODE_NAME="piccolo-3", READY=ready).returncode == 0
            assert (tmp_path / "node-19919").exists() == (not ready)
    assert {path.read_text() for path in tmp_path.glob("removed/**/identity")} == {"first", "second"}
