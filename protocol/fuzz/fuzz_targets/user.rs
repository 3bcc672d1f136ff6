//! Decodes the value of a key that should hold a user.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_protocol::user::User;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(user) = User::from_value(bytes) {
        assert_eq!(User::from_value(&user.to_value()), Ok(user));
    }
});
