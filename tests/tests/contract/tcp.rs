//! The example over plain TCP keeps the contract.

use dchan_conformance::{
    tcp::TcpTransport,
    transport::{MALFORMED_FRAMES, TcpFixture},
};

#[cfg(test)]
mod conformance {
    use dchan_conformance::transport::{MALFORMED_FRAMES, TcpFixture};

    dchan_conformance::transport_suite!(TcpFixture::new(super::TcpTransport, MALFORMED_FRAMES));
}

fn tcp() -> TcpFixture {
    TcpFixture::new(TcpTransport, MALFORMED_FRAMES)
}

mod on_many_threads {
    dchan_conformance::transport_suite!(super::tcp(), flavor = "multi_thread", worker_threads = 3);
}

/// A doctest only compiles the manual's transport, and leaves out its module for tests. So both are run here.
#[test]
fn the_manual_shows_the_template_and_the_module_of_this_file() {
    let page = include_str!("../../../docs/writing-a-transport.md");
    let (_summary, template) = include_str!("../../src/tcp.rs").split_once("\n\n").unwrap();
    assert!(page.contains(template), "the manual lacks:\n{template}");

    let block = page.split("```").find(|block| block.contains("mod conformance")).unwrap();
    let module = block.strip_prefix("rust").unwrap();
    assert!(include_str!("tcp.rs").contains(module), "this file lacks:{module}");
}
