"""The alert rules, evaluated by promtool on given series."""

import json
import re
import subprocess

import pytest

from support.node import ROOT

RULES = ROOT / "deploy/monitoring/alerts.yml"
PRODUCTION, STAGING = (f'job="piccolo",namespace="{it}"' for it in ("production", "staging"))


@pytest.fixture
def assert_firing(tool, tmp_path):
    """Checks the labels of an alert after ten minutes. `series` has a value per minute, in promtool's notation."""

    def check(alert, series, expected):
        firing = f'count without (alertname, alertstate, severity) (ALERTS{{alertname="{alert}", alertstate="firing"}})'
        samples = [{"labels": f"{{{labels}}}", "value": 1} for labels in expected]
        case = {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": [{"expr": firing, "eval_time": "10m", "exp_samples": samples}],
        }
        path = tmp_path / "test.json"
        path.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case]}))
        subprocess.run([tool("PICCOLO_PROMTOOL"), "test", "rules", path], check=True, timeout=60)

    return check


def test_no_rule_or_panel_mixes_namespaces():
    groupings = re.findall(r"\b(?:by|on) \(([^)]+)\)", RULES.read_text())
    assert groupings and [it for it in groupings if not it.startswith("namespace, job")] == []
    panels = RULES.with_name("grafana.json").read_text()
    assert panels.count("$job") == panels.count(r"namespace=\"$namespace\", job=\"$job")


def test_staging_does_not_hide_a_stale_backup(assert_firing):
    ages = {PRODUCTION: "900+60x10", STAGING: "2+0x10"}
    series = {f"piccolo_backup_age_seconds{{{labels}}}": age for labels, age in ages.items()}
    assert_firing("PiccoloBackupStale", series, [PRODUCTION])


@pytest.mark.parametrize(("last", "fires"), [("1+0x10", False), ("1 0+0x9", True), ("1 1 stale", True)])
def test_a_cluster_is_down_once_its_last_target_fails_or_vanishes(assert_firing, last, fires):
    targets = {f'{PRODUCTION},instance="a"': "0 stale", f'{PRODUCTION},instance="b"': last, STAGING: "1+0x10"}
    series = {f"up{{{labels}}}": values for labels, values in targets.items()}
    assert_firing("PiccoloClusterDown", series, [PRODUCTION] * fires)


def test_the_absence_of_all_targets_is_reported(assert_firing):
    assert_firing("PiccoloClusterDown", {'up{job="other"}': "1+0x10"}, [""])


@pytest.mark.parametrize("sick", [0, 1])
def test_a_sick_node_is_named_once_with_its_resource(assert_firing, sick):
    labels = f'{PRODUCTION},node_name="n1",resource="disk"'
    series = {f'piccolo_node_sick{{{labels},instance="{it}"}}': f"{sick}+0x10" for it in "ab"}
    assert_firing("PiccoloNodeSick", series, [labels] * sick)


def test_one_burst_fires_the_alerts_on_counters(assert_firing):
    burst = "0+0x7 50 50 50"
    series = {'redis_errors_total{err="OOM"}': burst, "piccolo_node_info": "1+0x10"}
    assert_firing("PiccoloWritesRefusedForMemory", series, ['err="OOM"'])
    assert_firing("PiccoloLogLinesDropped", {"piccolo_log_lines_dropped_total": burst}, [""])


@pytest.mark.parametrize(
    ("maxmemory", "policy", "guard", "fires"),
    [
        (0, "allkeys-lru", 100, 1),
        (100, "noeviction", 500, 1),
        (500, "noeviction", 100, 0),
        (100, "allkeys-lru", 100, 0),
    ],
)
def test_the_memory_alert_follows_the_limit_that_refuses_writes(assert_firing, maxmemory, policy, guard, fires):
    series = {
        "redis_memory_used_bytes": 95,
        "redis_memory_max_bytes": maxmemory,
        "piccolo_memory_guard_bytes": guard,
        f'redis_instance_info{{maxmemory_policy="{policy}"}}': 1,
    }
    assert_firing("PiccoloMemoryAlmostFull", {name: f"{it}+0x10" for name, it in series.items()}, [""] * fires)


@pytest.mark.parametrize(
    ("used", "policy", "fires"), [(0.5, "noeviction", 0), (0.95, "noeviction", 1), (1, "allkeys-lru", 0)]
)
def test_a_tiered_node_alerts_on_its_capacity_and_not_on_its_memory(assert_firing, used, policy, fires):
    values = {
        "redis_memory_used_bytes": 97,
        "redis_memory_max_bytes": 100,
        "piccolo_tiering_enabled": 1,
        "piccolo_tiering_used_ratio": used,
        f'redis_instance_info{{maxmemory_policy="{policy}"}}': 1,
    }
    series = {name: f"{it}+0x10" for name, it in values.items()}
    assert_firing("PiccoloMemoryAlmostFull", series, [])
    assert_firing("PiccoloTieringAlmostFull", series, [""] * fires)


@pytest.mark.parametrize("fault", [0, 1])
def test_a_full_slow_or_damaged_tier_alerts_even_from_the_first_scrape(assert_firing, fault):
    series = {f"piccolo_tiering_{it}": f"{fault}+0x10" for it in ("disk_full", "damaged_reads_total")}
    for bound, reads in {"0.01": 100 - 50 * fault, "0.25": 100, "+Inf": 100}.items():
        series[f'piccolo_tiering_read_duration_seconds_bucket{{le="{bound}"}}'] = f"0+{reads}x10"
    for alert in ("PiccoloTieringDiskFull", "PiccoloSlowColdReads", "PiccoloValuesDamaged"):
        assert_firing(alert, series, [""] * fault)


@pytest.mark.parametrize(("seconds", "fires"), [("2+0x10", 0), ("0+60x10", 1)])
def test_a_silent_or_lagging_import_is_named_once(assert_firing, seconds, fires):
    labels = f'{PRODUCTION},import="follow"'
    for alert, metric in {"PiccoloImportSilent": "silence", "PiccoloImportBehind": "lag"}.items():
        series = {f'piccolo_import_{metric}_seconds{{{labels},instance="{it}"}}': seconds for it in "ab"}
        assert_firing(alert, series, [labels] * fires)
