//! The example over plain TCP keeps the contract.

use dchan_conformance::{tcp::TcpTransport, transport::TcpFixture};

fn tcp() -> TcpFixture {
    TcpFixture::new(TcpTransport, &GARBAGE)
}

/// Too long a frame, the longest that can be announced, a flag that is none.
const GARBAGE: [&[u8]; 3] = [
    &[0, 2, 0x20, 1, 0, 0, 0, 0, 0, 0, 0, 16, 0],
    &[0xff; 13],
    &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 16, 2],
];

#[cfg(test)]
mod conformance {
    use dchan_conformance::{transport::TcpFixture, transport_suite};

    /// Bytes that your format forbids, here a header with an excessive length.
    const MALFORMED: &[&[u8]] = &[&[0xff; 13]];

    transport_suite!(TcpFixture::new(super::TcpTransport, MALFORMED));
}

mod on_many_threads {
    dchan_conformance::transport_suite!(super::tcp(), flavor = "multi_thread", worker_threads = 3);
}

/// A doctest leaves out a module for tests, so the manual's is compiled and run here.
#[test]
fn the_manual_shows_the_module_of_this_file() {
    let mut blocks = include_str!("../../../docs/writing-a-transport.md").split("```");
    let block = blocks.find(|block| block.contains("mod conformance")).unwrap();
    let module = block.strip_prefix("rust").unwrap();
    assert!(include_str!("tcp.rs").contains(module), "this file lacks:{module}");
}
