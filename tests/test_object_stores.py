"""The continuous backup with stores that are slow, fail, or have rules of their own."""

import os
import ssl
import stat
import time
from contextlib import ExitStack, closing
from threading import Event, Lock

import pytest

from support.archive import CREDENTIALS, EACH_SECOND, Archive, backup_error, backup_status, wait_for_point
from support.node import free_port, run
from support.s3_mock import DENIED, HALF_ANSWER, MOVED, NO_ANSWER, SLOW_DOWN, S3Mock
from support.sizes import FULL
from support.waiting import wait_until

MIB = 1 << 20
HOUR_MS = 3_600_000


@pytest.fixture
def make_s3(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with ExitStack() as stack:
        yield lambda tls=None: stack.enter_context(closing(S3Mock(tls)))


@pytest.fixture
def s3(make_s3):
    return make_s3()


@pytest.fixture
def start(make_node):
    """Starts a node, and waits until the archive has its first key."""

    def start(archive, **settings):
        node = make_node(**archive.settings, **EACH_SECOND, **settings).start()
        node.client().set("first", 1)
        wait_for_point(node, 30)
        return node

    return start


@pytest.fixture
def assert_restores(make_node):
    def content(node):
        client = node.client(decode_responses=False)
        return {key: hash(client.get(key)) for key in client.scan_iter()}

    def check(archive, node):
        target = make_node().start()
        archive.restore(target)
        assert content(target) == content(node) != {}

    return check


def burst(node, mebibytes):
    client = node.client()
    for number in range(4 * mebibytes):
        client.set(f"burst:{number}", os.urandom(MIB // 4))


def size(request):
    return int(request.headers.get("Content-Length", 0))


def fail_once(s3, is_chosen, fault):
    """Returns a list that gets the request."""
    chosen = []

    def inject(request):
        with s3.lock:
            if chosen or not is_chosen(request):
                return None
            chosen.append(request)
            return fault

    s3.fault = inject
    return chosen


def assert_no_entry_is_repeated(uploads):
    ends = {}
    spans = [(it.name.split("/")[2], *map(int, it.name.split("-log-")[1].split("-")[::2])) for it in uploads]
    for shard, after, last in sorted(spans):
        assert after >= ends.get(shard, 0), sorted(spans)
        ends[shard] = last


def add_old_points(s3):
    """Adds a point to each of two earlier hours. Returns the one that a retention of an hour deletes."""
    hour = int(time.time() * 1000) // HOUR_MS * HOUR_MS
    names = [f"points/{at}/{at}-{at}" for at in (hour - 9 * HOUR_MS, hour - 8 * HOUR_MS)]
    s3.objects |= dict.fromkeys(names, b"only its name is read")
    return names[0]


@pytest.mark.parametrize("shards", [1, 16])
def test_a_burst_over_a_slow_link_is_uploaded_once(s3, start, assert_restores, bounded, shards):
    bounded(400)
    node = start(s3.archive(), cluster__shards=shards)
    s3.bytes_per_second = 240 << 10
    burst(node, 40 if FULL else 3)
    wait_for_point(node, 300)
    s3.bytes_per_second = None
    assert_no_entry_is_repeated(s3.seen("PUT", "-log-"))
    assert len(s3.seen("PUT", "-base-")) == shards
    assert_restores(s3.archive(), node)


def test_an_upload_that_a_slow_link_has_buffered_is_no_stall(s3, start, assert_restores, bounded):
    bounded(700)
    node = start(s3.archive())
    s3.bytes_per_second, s3.is_buffered = 60 << 10, True
    node.client().set("value", os.urandom(MIB))
    wait_until(lambda: any(len(it) >= MIB for it in s3.objects.copy().values()), "the value is stored", 90)
    assert "no answer" not in node.log_path.read_text()
    # An upload that seems lost gets one copy. This link still carries it, so the next request may be retried.
    s3.bytes_per_second = None
    wait_for_point(node)
    assert len([it for it in s3.seen("PUT", "-log-") if size(it) >= MIB]) <= 2
    if FULL:
        s3.bytes_per_second, retries = 240 << 10, node.log_path.read_text().count("no answer")
        burst(node, 40)
        wait_for_point(node, 400)
        s3.bytes_per_second = None
        assert node.log_path.read_text().count("no answer") == retries
    assert_restores(s3.archive(), node)


def test_a_download_that_waits_behind_others_is_no_stall(s3, start):
    node = start(s3.archive())
    burst(node, 12)
    wait_for_point(node)
    s3.bytes_per_second, s3.response_turn = 600 << 10, Lock()
    target = node.folder / "restored.rdb"
    node.stop()
    s3.archive().run("restore", "--to", target)
    names = [it.name for it in s3.seen("GET", "data/")]
    assert len(names) == len(set(names)) and target.stat().st_size > 12 * MIB


def test_a_refused_upload_does_not_repeat_the_stored_ones(s3, start, assert_restores):
    node = start(s3.archive())
    large = []

    def refuse_the_second(request):
        if request.matches("PUT", "-log-") and size(request) > 3 * MIB:
            large.append(request.name.split("-log-")[1])
            return DENIED if [request.name.split("-log-")[1]] == large[1:2] else None
        return None

    s3.fault = refuse_the_second
    burst(node, 24)
    wait_until(lambda: sum(it.status == 403 for it in s3.requests) >= 3, "the upload is refused three times", 60)
    s3.fault = lambda _: None
    wait_for_point(node)
    assert_no_entry_is_repeated([it for it in s3.seen("PUT", "-log-") if it.status == 200])
    assert_restores(s3.archive(), node)


@pytest.mark.parametrize("length", [1, 4 * MIB])
def test_a_put_without_an_answer_is_retried_within_seconds(s3, start, length):
    node = start(s3.archive())
    lost = fail_once(s3, lambda it: it.matches("PUT", "-log-") and size(it) > length, NO_ANSWER)
    node.client().set("value", os.urandom(length))
    wait_for_point(node, 25)
    assert [it.status for it in s3.seen("PUT", lost[0].name)] == [None, 200]
    wait_until(lambda: lost[0].is_abandoned, "the node closes the connection")


def test_a_large_put_is_retried_again_if_its_retry_is_lost(s3, start):
    node, large = start(s3.archive()), []

    def lose_two(request):
        if request.matches("PUT", "-log-") and size(request) > 4 * MIB:
            large.append(request)
            return NO_ANSWER if len(large) <= 2 else None
        return None

    s3.fault = lose_two
    node.client().set("value", os.urandom(4 * MIB))
    wait_for_point(node, 120)
    assert [it.status for it in large] == [None, None, 200]


@pytest.mark.parametrize(("kind", "fault"), [("GET", NO_ANSWER), ("LIST", HALF_ANSWER)])
def test_a_read_that_stalls_is_retried_within_seconds(s3, start, assert_restores, kind, fault):
    node = start(s3.archive())
    lost = fail_once(s3, lambda it: it.matches(kind, "data/"), fault)
    assert_restores(s3.archive(), node)
    assert s3.seen(kind, lost[0].name)[-1].began - lost[0].began < 25


def test_a_store_that_always_answers_late_still_works(s3, start):
    node = start(s3.archive())
    s3.fault = lambda it: s3.delay(5) if it.matches("PUT", "-log-") else None
    node.client().set("late", 1)
    wait_for_point(node)


def test_a_restore_goes_on_through_slow_down(s3, start, assert_restores):
    node = start(s3.archive())

    def slow_down(request):
        if request.matches("GET", "data/") and request.began < s3.seen("GET", "data/")[0].began + (60 if FULL else 5):
            return SLOW_DOWN
        return None

    s3.fault = slow_down
    assert_restores(s3.archive(), node)
    assert any(it.status == 503 for it in s3.requests)


@pytest.mark.parametrize(("fault", "expected"), [(SLOW_DOWN, "SlowDown"), (NO_ANSWER, "no answer for")])
def test_the_status_shows_the_error_of_a_store(s3, start, fault, expected):
    node = start(s3.archive())
    s3.fault = lambda _: fault
    wait_until(lambda: expected in backup_error(node), "the status shows the error", 30, interval=0.1)


def test_a_command_does_not_wait_for_a_wrong_endpoint(make_s3):
    done = run("backup", "list", "s3://backups", "--endpoint", f"http://127.0.0.1:{free_port()}", cwd="/", timeout=30)
    assert done.returncode == 1 and "Connection refused" in done.stderr, done


def test_snapshots_are_renewed_although_deletes_are_denied(s3, start):
    add_old_points(s3)
    s3.fault = lambda it: DENIED if it.matches("DELETE") else None
    node = start(s3.archive(), backup__retention_hours=1)
    wait_until(lambda: s3.seen("DELETE"), "the node tries to delete")
    client = node.client()
    for number in range(66):
        client.set("filler", bytes([number]) * MIB)
    wait_until(lambda: len(s3.seen("PUT", "-base-")) > 1, "there is a new snapshot", 40)
    wait_for_point(node)
    status = run("status", "--address", "{}:{}".format(*node.redis_address), cwd="/").stdout
    assert "cannot delete old restore points" in status and "AccessDenied" in status


@pytest.mark.parametrize("has_object_lock", [True, False], ids=["required", "refused"])
def test_a_store_may_require_or_refuse_checksums(s3, start, assert_restores, has_object_lock):
    def check(request):
        has_checksum = any(name in request.headers["Authorization"] for name in ("content-md5", "x-amz-checksum-"))
        return (400, "InvalidRequest") if request.matches("PUT") and has_checksum != has_object_lock else None

    s3.fault = check
    assert_restores(s3.archive(), start(s3.archive()))
    assert sum(it.status == 400 for it in s3.requests) <= 1


@pytest.mark.parametrize("is_self_signed", [False, True])
def test_aws_ca_bundle_is_trusted(make_s3, start, assert_restores, ca, monkeypatch, is_self_signed):
    context, identity = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ca.root if is_self_signed else ca.issue("s3")
    context.load_cert_chain(identity.cert, identity.key)
    archive = make_s3(context).archive()
    monkeypatch.setenv("AWS_CA_BUNDLE", str(ca.cert))
    assert_restores(archive, start(archive))
    monkeypatch.setenv("AWS_CA_BUNDLE", str(identity.key))
    assert f"AWS_CA_BUNDLE {identity.key}" in archive.run("backup", "list", code=1)
    monkeypatch.delenv("AWS_CA_BUNDLE")
    assert "invalid peer certificate" in archive.run("backup", "list", code=1)


def test_an_unusable_ca_bundle_is_a_warning(s3, start, assert_restores, monkeypatch, tmp_path):
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "missing"))
    assert_restores(s3.archive(), start(s3.archive()))
    assert "warning" in s3.archive().run("backup", "list")


def test_uploads_follow_a_redirect(s3, start, assert_restores):
    s3.fault = lambda it: MOVED if it.matches("PUT") and len(s3.seen("PUT", it.name)) == 1 else None
    assert_restores(s3.archive(), start(s3.archive()))


def test_all_requests_use_a_proxy(s3, start, assert_restores, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", s3.endpoint)
    s3.endpoint = f"http://127.0.0.1:{free_port()}"
    assert_restores(s3.archive(), start(s3.archive()))


def test_folder_markers_are_ignored(s3, start, assert_restores):
    def mark_folders(names):
        folders = {name[:at] for name in names for at, letter in enumerate(name) if letter == "/"}
        s3.objects |= {folder + marker: b"" for folder in folders for marker in ("/", "/.keep", "_$folder$")}

    old = add_old_points(s3)
    s3.objects[""] = b""
    mark_folders([*s3.objects, "owners/empty/", "data/"])
    node = start(s3.archive(), backup__retention_hours=1)
    wait_until(lambda: old not in s3.objects, "the old point is deleted")
    node.stop()
    s3.objects = {name: content for name, content in s3.objects.items() if content.startswith(b"PARC") or not content}
    mark_folders(list(s3.objects))
    wait_for_point(node.start())
    assert backup_status(node)["error"] is None
    assert s3.archive().run("backup", "verify", "--json")["faults"] == []
    assert_restores(s3.archive(), node)


def test_objects_in_an_existing_directory_are_private(start, tmp_path):
    archive = Archive(tmp_path / "archive")
    # An older version has left `data` open.
    for path in archive.folder, archive.folder / "data":
        path.mkdir()
        path.chmod(0o755)
    start(archive).stop()
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in [archive.folder, *archive.folder.iterdir()]}
    assert modes == {"archive": 0o755, "data": 0o700, "owners": 0o700, "points": 0o700}
    assert {stat.S_IMODE(path.stat().st_mode) for path in archive.folder.rglob("*-base-*")} == {0o600}


def watch_for_overlap(s3, kind, part):
    """Each request takes 30 ms, and the chosen ones wait for company. Returns an event that is set once two overlap."""
    overlap = Event()

    def delay(request):
        if request.matches(kind, part):
            if len({it.name for it in s3.seen(kind, part) if it.status is None}) > 1:
                overlap.set()
            overlap.wait(2)
        s3.delay(0.03)

    s3.fault = delay
    return overlap


def test_the_parts_of_a_snapshot_are_uploaded_together(s3, make_node, assert_restores):
    node = make_node().start()
    burst(node, 16)
    node.stop()
    node.settings |= s3.archive().settings | EACH_SECOND
    overlap = watch_for_overlap(s3, "PUT", "-base-")
    wait_for_point(node.start())
    assert overlap.is_set()
    assert_restores(s3.archive(), node)


def test_verify_fetches_the_logs_of_several_points_together(s3, start):
    node = start(s3.archive())
    client = node.client()
    wait_until(lambda: client.incr("count") and len(s3.seen("PUT", "-log-")) > 4, "there are logs", 60, interval=0.1)
    node.stop()
    overlap = watch_for_overlap(s3, "GET", "-log-")
    assert s3.archive().run("backup", "verify", "--json")["faults"] == []
    assert overlap.is_set()


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("backup.interval_seconds=0", "from 1 to 300"),
        ("backup.interval_seconds=301", "from 1 to 300"),
        ("backup.other_key_file=key", "expected backup.key_file too"),
    ],
)
def test_a_wrong_setting_is_refused(tmp_path, setting, expected):
    done = run("--check", "--set", f"backup.url=file://{tmp_path}/archive", "--set", setting, cwd=tmp_path)
    assert done.returncode == 2 and expected in done.stderr, done
