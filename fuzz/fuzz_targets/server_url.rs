//! The address of a parsed server URL parses again, and holds no credentials.

#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/cli/src/url.rs"]
mod url;

fuzz_target!(|text: &str| {
    if let Ok(url) = url::Url::parse(text)
        && url.scheme != Some(url::Scheme::Unix)
    {
        let again = url::Url::parse(&url.address).expect("an address is valid by itself");
        assert_eq!(again.host(), url.host());
        assert!(again.scheme.is_none() && !again.is_user_ambiguous);
        assert_eq!((again.user, again.password, again.db), (None, None, None));
    }
});
