"""Procedures of the manual, with the commands read from its pages."""

import json
import re
import shlex
import shutil

import pytest

from support.node import ROOT, run
from support.redis_server import REFERENCE_SERVERS
from support.waiting import wait_until


def arguments_after(start, page):
    """The remaining words of the page's only line that starts so."""
    [rest] = re.findall(rf"^{re.escape(start)} (.*)$", (ROOT / "docs" / page).read_text(), re.MULTILINE)
    return shlex.split(rest)


def export(node, file, *options):
    return run("export", file, *options, "--address", "{}:{}".format(*node.redis_address), cwd=file.parent)


def test_each_alert_rule_has_one_troubleshooting_entry():
    rules = re.findall(r"- alert: (\w+)", (ROOT / "deploy/monitoring/alerts.yml").read_text())
    entries = re.findall(r"### .*\n\nAlerts?: (.*)\n\n[^#]", (ROOT / "docs/troubleshooting.md").read_text())
    assert rules and sorted(re.findall(r"`(\w+)`", " ".join(entries))) == sorted(rules)


def test_the_backup_user_has_just_the_permissions_for_a_whole_export(node, make_redis, tmp_path):
    state, password, *permissions = arguments_after("redis-cli ACL SETUSER backup", "backup.md")
    node.client(db=3).set("city", "Oslo")

    def exports_everything(granted):
        node.client().execute_command("ACL", "SETUSER", "backup", "reset", state, password, *granted)
        done = export(node, tmp_path / "dump.rdb", "--replace", "--json", "--user", "backup", "-a", password[1:])
        return done.returncode == 0 and all(json.loads(done.stdout)[part] is not None for part in ("users", "settings"))

    for permission in permissions:
        assert not exports_everything(set(permissions) - {permission}), permission
    assert exports_everything(permissions)
    assert make_redis("--dir", tmp_path).client(db=3).get("city") == b"Oslo"


@pytest.mark.parametrize("version", REFERENCE_SERVERS)
def test_migrating_back_to_a_server_with_an_aof(node, make_redis, tmp_path, version):
    node.client().set("city", "Oslo")
    final, dump = tmp_path / "final.rdb", tmp_path / "dump.rdb"
    assert export(node, final, "--flavor", "redis-7").returncode == 0

    def start(*overrides):
        return make_redis("--dir", tmp_path, "--appendonly", "yes", *overrides, version=version)

    # The mistake that the page warns of. The procedure must also work after it.
    shutil.copy(final, dump)
    server = start()
    assert server.client().dbsize() == 0
    assert server.client().save() and b"Oslo" not in dump.read_bytes()
    server.kill()

    shutil.copy(final, dump)
    server = start(*arguments_after("redis-server --port 7000 --dir .", "migration.md"))
    client = server.client()
    client.config_set(*arguments_after("redis-cli -p 7000 CONFIG SET", "migration.md"))
    rewritten = {"aof_rewrite_in_progress": 0, "aof_rewrite_scheduled": 0, "aof_last_bgrewrite_status": "ok"}
    wait_until(lambda: rewritten.items() <= client.info("persistence").items(), "the AOF is written")
    server.kill()
    assert start().client().get("city") == b"Oslo"
