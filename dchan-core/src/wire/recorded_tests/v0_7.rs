//! What release 0.7.0 (commit 8e24f6ac) says besides. The tests of `SenderRequest` have the bytes of its requests.

use super::*;

#[test]
fn requests_about_senders() {
    assert_eq!(Features::SENDERS.bits(), 2048);
}
