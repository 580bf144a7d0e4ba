"""Users and what they may do, through redis-py, on one node and on three."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.exceptions import AuthenticationError, NoPermissionError

from support.resp import Connection, ReplyError
from support.waiting import wait_until


def as_user(node, name, password=None, **options):
    return node.client(username=name, password=password, **options)


@pytest.mark.quick
def test_a_user_may_do_what_its_rules_say(node):
    admin = node.client()
    assert admin.acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+get", "+set"], keys=["bob:*"])
    with pytest.raises(AuthenticationError):
        as_user(node, "bob", "wrong").ping()
    bob = as_user(node, "bob", "secret")
    assert bob.set("bob:a", 1) is True
    with pytest.raises(NoPermissionError, match="keys"):
        bob.get("alice:a")
    with pytest.raises(NoPermissionError, match="'del' command"):
        bob.delete("bob:a")
    assert admin.acl_log(1)[0]["reason"] == "command"
    assert "bob" in admin.acl_users()
    assert admin.acl_deluser("bob") == 1
    with pytest.raises((redis.ConnectionError, AuthenticationError)):
        bob.get("bob:a")


def test_every_destination_of_georadius_is_checked(node):
    admin = node.client()
    admin.acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+@all"], keys=["bob:*"])
    admin.geoadd("bob:places", [1, 1, "here"])
    bob = as_user(node, "bob", "secret")
    call = ["GEORADIUS", "bob:places", 1, 1, 10, "km", "STORE", "bob:near", "STORE"]
    with pytest.raises(NoPermissionError):
        bob.execute_command(*call, "alice:near")
    with pytest.raises(redis.ResponseError, match="keys"):
        bob.eval("return redis.call(unpack(ARGV))", 0, *call, "alice:near")
    assert bob.eval("return redis.call(unpack(ARGV))", 0, *call, "bob:last") == 1
    assert admin.exists("alice:near") == 0


@pytest.mark.quick
def test_users_outlive_a_restart_and_show_no_password(node):
    admin = node.client()
    admin.acl_setuser("bob", enabled=True, passwords=["+much-secret"], commands=["+@all"], keys=["*"])
    assert "much-secret" not in str(admin.acl_list())
    node.stop()
    node.start()
    wait_until(lambda: may_log_in(node, "bob", "much-secret"), "the node knows the users again")
    assert b"much-secret" not in node.log_path.read_bytes()


@pytest.mark.quick
def test_users_hold_on_all_nodes(make_cluster):
    first, *others = make_cluster(3).start().nodes
    first.client().acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+ping"])
    for node in others:
        bob = as_user(node, "bob", "secret")
        assert bob.ping() is True
        with pytest.raises(NoPermissionError):
            bob.get("a")
    connected = as_user(others[0], "bob", "secret")
    assert connected.ping() is True
    first.client().acl_setuser("bob", enabled=True, commands=["-ping", "+get"], keys=["a"], reset=False)
    wait_until(lambda: refuses(connected.ping), "the rules changed for who is connected")


def test_a_transaction_is_checked_again_when_it_runs(node):
    admin = node.client()
    admin.acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+@all"], keys=["*"], channels=["*"])
    connection = node.connect()
    assert connection.call("AUTH", "bob", "secret") == "OK"
    assert connection.call("MULTI") == "OK"
    assert connection.call("ACL", "SETUSER", "eve", "on", "nopass", "+@all", "~*") == "QUEUED"
    admin.acl_setuser("bob", enabled=True, passwords=["+secret"], commands=["+exec", "+get"], reset=True)
    with pytest.raises(ReplyError, match="EXECABORT.*acl"):
        connection.call("EXEC")
    assert "eve" not in admin.acl_users()


def test_no_rule_is_lost_that_others_give_at_the_same_time(make_cluster):
    nodes = make_cluster(3).start().nodes
    with ThreadPoolExecutor() as clients:
        give = lambda number: nodes[number % 3].client().execute_command("ACL", "SETUSER", "bob", f"~k{number}")
        assert set(clients.map(give, range(30))) == {"OK"}
    keys = nodes[0].client().acl_getuser("bob")["keys"]
    assert sorted(keys) == sorted(f"~k{number}" for number in range(30))
    connection = nodes[0].connect()
    for words in (["MULTI"], ["ACL", "SETUSER", "eve", "on", ">x"], ["ACL", "SETUSER", "eve", "~a"], ["EXEC"]):
        connection.call(*words)
    eve = wait_until(lambda: (user := nodes[0].client().acl_getuser("eve")) and user["keys"] and user, "both changes are made")
    assert "on" in eve["flags"] and eve["passwords"]


def may_log_in(node, name, password):
    try:
        return as_user(node, name, password).ping()
    except AuthenticationError:
        return False


def refuses(call):
    try:
        call()
    except NoPermissionError:
        return True
    return False


def test_rules_can_name_every_cluster_subcommand_of_redis(node, make_redis):
    with Connection(("127.0.0.1", make_redis(version="redis-8.8").port)) as reference, node.connect() as connection:
        rules = [b"-" + it for it in reference.call("COMMAND", "LIST", "FILTERBY", "PATTERN", "cluster|*")]
        assert len(rules) == 31
        connection.call("ACL", "SETUSER", "app", "+@all", *rules)
        assert b" ".join([b"+@all", *rules]) in connection.call("ACL", "GETUSER", "app")
        with pytest.raises(ReplyError, match="cluster support disabled"):
            connection.call("CLUSTER", "RESET")


WITHOUT_LASTING_EFFECT = """
    acl|cat acl|genpass acl|whoami asking auth client|caching client|capa client|getname client|getredir client|id
    client|import-source client|info client|no-touch client|reply client|setinfo client|setname client|tracking
    client|trackinginfo cluster|countkeysinslot cluster|getkeysinslot cluster|info cluster|keyslot cluster|links
    cluster|myid cluster|myshardid cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots clusterscan
    command|count command|docs command|getkeys command|getkeysandflags command|info command|list discard echo exec
    function|dump function|list function|stats hello memory|doctor memory|malloc-stats memory|purge memory|stats multi
    piccolo|health ping psubscribe publish pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels
    pubsub|shardnumsub punsubscribe quit readonly readwrite reset select spublish ssubscribe subscribe sunsubscribe time
    trimslots unsubscribe unwatch wait waitaof watch"""
"""A new command belongs here only if it changes no data, index, library, user or setting."""
OF_SCRIPTS = """
    eval evalsha fcall function|kill script|debug script|exists script|flush script|kill script|load script|show"""
"""Each call of a script is checked. As in Redis, these users share the script cache."""


@pytest.mark.quick
def test_a_user_without_write_admin_and_dangerous_can_change_nothing(node):
    with node.connect() as connection:
        call = connection.call
        call("ACL", "SETUSER", "viewer", "on", "nopass", "~*", "&*", "+@all", "-@write", "-@admin", "-@dangerous")
        call("ACL", "SETUSER", "searcher", "on", "nopass", "~*", "+@search")
        allowed = {}
        for name, arity, flags, *_ in [leaf for it in call("COMMAND") for leaf in it[9] or [it]]:
            words = name.split(b"|")
            if call("ACL", "DRYRUN", "viewer", *words, *["1"] * (abs(arity) - len(words))) == "OK":
                allowed[name.decode()] = flags
        assert [name for name, flags in allowed.items() if "write" in flags or "admin" in flags] == []
        others = {name for name, flags in allowed.items() if "readonly" not in flags and not name.endswith("|help")}
        assert others == {*WITHOUT_LASTING_EFFECT.split(), *OF_SCRIPTS.split()}

        call("AUTH", "searcher", "any")
        changes = ["CREATE i SCHEMA a TAG", "ALTER i SCHEMA ADD b TAG", "ALIASADD j i", "ALIASUPDATE k i", "ALIASDEL k"]
        assert [call(*f"FT.{it}".split()) for it in changes] == ["OK"] * len(changes)
        call("AUTH", "viewer", "any")
        assert call("FT.SEARCH", "j", "*") == [0]
        for words in [*(f"FT.{it}".split() for it in changes), ["EVAL", "redis.call('set', 'a', 1)", 0]]:
            with pytest.raises(ReplyError, match="NOPERM|can't run this command"):
                call(*words)
