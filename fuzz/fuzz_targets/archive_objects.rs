//! The envelope, names and contents of the objects of a continuous backup.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    backup_store::envelope::check_parser(bytes);
    coordinator::archive::format::check_parsers(bytes);
});
