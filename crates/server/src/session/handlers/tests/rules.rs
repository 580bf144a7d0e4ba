//! ACL rules against the complete command catalog.

use std::sync::Arc;

use coordinator::acl::{User, Users, setting_of};
use engine::Categories;
use engine::permission::Denied;
use keyspace::Settings;

use crate::session::handlers::CATALOG;

fn after(rules: &str) -> Result<String, String> {
    Ok(made_by(rules)?.root().describe_commands())
}

#[test]
fn a_rule_replaces_earlier_ones_of_the_same_name() {
    for (rules, described) in [
        ("", "-@all"),
        ("+@ALL", "+@all"),
        ("+@all -client +client|id", "+@all -client +client|id"),
        ("+@all -client|kill", "+@all -client|kill"),
        ("+config|get +config", "-@all +config"),
        ("+config|get +@all +client|id", "+@all +client|id"),
        ("+@all -config|get -config", "+@all -config"),
        ("+@string -get +GET", "-@all +@string +get"),
        ("+select|0 +Select|1", "-@all +select|0 +select|1"),
        ("+select|0 +select|0", "-@all +select|0"),
        ("+select|0 +select", "-@all +select"),
        ("+select +select|0", "-@all +select +select|0"),
        ("+select|0 -select", "-@all -select"),
        ("+@read -get", "-@all +@read -get"),
    ] {
        assert_eq!(after(rules).as_deref(), Ok(described), "{rules}");
    }
}

#[test]
fn each_category_describes_itself() {
    let is_used = |name: &&str| {
        let category = Categories::by_name(name.as_bytes()).unwrap();
        CATALOG.in_category(category).next().is_some()
    };
    for category in Categories::ALL.names().filter(is_used) {
        assert_eq!(
            after(&format!("+@all -@{category}")),
            Ok(format!("+@all -@{category}"))
        );
        assert_eq!(
            after(&format!("+@{category}")),
            Ok(format!("-@all +@{category}"))
        );
    }
}

#[test]
fn unknown_names_are_refused() {
    let unknown = "Unknown command or category name in ACL";
    for (rules, error) in [
        ("+foo", unknown),
        ("+@foo", unknown),
        ("+config|foo", unknown),
        ("-select|0", unknown),
        ("+get|a|b", unknown),
        (
            "+config|get|save",
            "Allowing first-arg of a subcommand is not supported",
        ),
        ("+select|", "Syntax error"),
    ] {
        let error = format!("Error in ACL SETUSER modifier '{rules}': {error}");
        assert_eq!(after(rules), Err(error));
    }
}

fn made_by(rules: &str) -> Result<User, String> {
    let mut user = User::new("bob", false, &CATALOG);
    let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    user.apply(&rules, false)?;
    Ok(user)
}

fn described(user: &User) -> String {
    String::from_utf8(user.describe()).unwrap()
}

const HASH: &str = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";

#[test]
fn a_user_is_described_by_the_rules_that_make_it() {
    for (rules, description) in [
        ("", "off resetchannels -@all".to_owned()),
        ("on nopass ~* &* +@all", "on nopass ~* &* +@all".to_owned()),
        (
            ">x +get (+@write ~w*)",
            format!("off #{HASH} resetchannels -@all +get (~w* resetchannels -@all +@write)"),
        ),
        (
            "%R~foo %W~foo %RW~bar %w~baz &a &a &b*",
            "off ~foo ~bar %W~baz resetchannels &a &b* -@all".to_owned(),
        ),
        (
            "on >x <x nopass reset",
            "off sanitize-payload resetchannels -@all".to_owned(),
        ),
        (
            "( +get ) () clearselectors (+get )",
            "off resetchannels -@all (resetchannels -@all +get)".to_owned(),
        ),
    ] {
        let user = made_by(rules).unwrap();
        assert_eq!(described(&user), description, "{rules}");
        assert_eq!(made_by(&description), Ok(user), "{rules}");
    }
}

#[test]
fn refusals_are_those_of_redis_and_change_nothing() {
    for (rules, error) in [
        ("foo", "Error in ACL SETUSER modifier 'foo': Syntax error"),
        ("%~", "Error in ACL SETUSER modifier '%~': Syntax error"),
        ("%", "Error in ACL SETUSER modifier '%': Syntax error"),
        (")", "Error in ACL SETUSER modifier ')': Syntax error"),
        (
            "on (foo",
            "Unmatched parenthesis in acl selector starting at '(foo'.",
        ),
        (
            "(foo bar)",
            "Error in ACL SETUSER modifier '(foo bar)': Syntax error",
        ),
        (
            "+foo",
            "Error in ACL SETUSER modifier '+foo': Unknown command or category name in ACL",
        ),
    ] {
        assert_eq!(made_by(rules).unwrap_err(), error, "{rules}");
    }
    for rules in ["~* ~a", "&* &a", "<x", "!00", "#00", "(~* ~a)"] {
        assert!(made_by(rules).is_err(), "{rules}");
    }
    let mut user = made_by("on").unwrap();
    assert!(user.apply(&[b"off", b"foo"], false).is_err());
    assert!(user.flags().contains(&"on"));
}

#[test]
fn passwords_authenticate_only_enabled_users() {
    let accepts =
        |rules: &str, password: &str| made_by(rules).unwrap().accepts(password.as_bytes());
    assert!(accepts("on >a >b", "a") && accepts("on >a >b", "b"));
    assert!(!accepts("on >a >b <a", "a") && !accepts(">a", "a") && !accepts("on", ""));
    assert!(accepts("on >a nopass", "whatever"));
    assert!(!accepts("on nopass resetpass", ""));
}

fn check(rules: &str, call: &str) -> Result<(), Denied> {
    let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    let name = CATALOG.by_name(args[0]).unwrap();
    let spec = args
        .get(1)
        .and_then(|arg| name.subcommand(arg))
        .unwrap_or(name);
    made_by(rules).unwrap().check(spec, &args)
}

#[test]
fn a_call_needs_one_selector_that_allows_all_of_it() {
    let (ok, no, key, channel) = (
        Ok(()),
        Err(Denied::Command),
        |at| Err(Denied::Key(at)),
        |at| Err(Denied::Channel(at)),
    );
    for (rules, call, expected) in [
        ("", "get a", no),
        ("", "auth a", ok),
        ("+get", "get a", key(1)),
        ("+get ~a*", "get ab", ok),
        ("+@all ~a*", "mset ab 1 b 2", key(3)),
        ("+@all %R~a", "get a", ok),
        ("+@all %R~a", "set a 1", key(1)),
        ("+@all %W~a", "set a 1", ok),
        ("+@all %W~a", "set a 1 get", key(1)),
        ("+@all %W~a", "get a", key(1)),
        ("+@all %W~a", "exists a", ok),
        ("+@all %R~r %W~w", "copy r w", ok),
        ("+@all %R~r %W~w", "copy w r", key(1)),
        ("(%R~r +@all) (%W~w +@all)", "copy r w", key(2)),
        ("+@all -config|set", "config get a", ok),
        ("+@all -config|set", "config set a b", no),
        ("+select|0", "select 0", ok),
        ("+select|0", "select 1", no),
        ("+publish", "publish a b", channel(1)),
        ("+publish &a*", "publish ab b", ok),
        ("+subscribe &a*", "subscribe ab b", channel(2)),
        ("+psubscribe &a*", "psubscribe a*", ok),
        ("+psubscribe &a*", "psubscribe ab", channel(1)),
        ("+@all", "unsubscribe b", ok),
        ("+mget ~a (+mget ~a ~b)", "mget b c", key(2)),
        ("+eval ~a", "eval text 1 a", ok),
        ("+eval ~a", "eval text 1 b", key(3)),
        ("+@all -config +config|get", "config get a", ok),
        ("+@all -config +config|get", "config set a b", no),
        ("-@all +config -config|set", "config get a", ok),
        ("-@all +config -config|set", "config set a b", no),
    ] {
        assert_eq!(check(rules, call), expected, "{call} by {rules}");
    }
}

#[test]
fn users_follow_the_settings() {
    let users = Users::new(&CATALOG);
    assert!(users.default_user().is_open() && users.default_user().is_unrestricted());
    let hash = "#34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6";
    users.follow(&Settings::default(), Some(hash));
    assert!(!users.default_user().is_open());
    assert!(users.default_user().accepts(b"passwd4"));
    let mut keyspace = keyspace::ShardState::new(1);
    let mut keep = |name: &str, rules: Option<&[u8]>| {
        keyspace
            .change_settings(&[(&setting_of(name), rules)])
            .unwrap();
        users.follow(keyspace.settings(), Some(hash));
    };
    keep(
        "bob",
        Some(b"on nopass resetchannels -@all +get (~a* resetchannels -@all +set)"),
    );
    let bob = users.get("bob").unwrap();
    assert_eq!(bob.others().len(), 1);
    keep("alice", Some(b"on nopass foo"));
    assert!(
        Arc::ptr_eq(&bob, &users.get("bob").unwrap()),
        "he has not changed"
    );
    assert!(
        !users.get("alice").unwrap().accepts(b""),
        "she cannot be read"
    );
    keep("default", Some(b"on nopass ~* &* +@all"));
    assert!(!users.default_user().is_open(), "the configured one holds");
    keep("bob", None);
    assert!(users.get("bob").is_none() && users.all().len() == 2);
    let removal = [("requirepass", Some(&b""[..]))];
    keyspace.change_settings(&removal).unwrap();
    users.follow(keyspace.settings(), None);
    assert!(users.default_user().is_open());
}
