//! The example over plain TCP keeps the contract.

use dchan_conformance::tcp::TcpTransport;

use crate::contract::over_tcp::OverTcp;

fn tcp() -> OverTcp {
    OverTcp::new(TcpTransport, &GARBAGE)
}

/// Too long a frame, the longest that can be announced, a flag that is none.
const GARBAGE: [&[u8]; 3] = [
    &[0, 2, 0x20, 1, 0, 0, 0, 0, 0, 0, 0, 16, 0],
    &[0xff; 13],
    &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 16, 2],
];

mod on_one_thread {
    dchan_conformance::transport_suite!(super::tcp());
}

mod on_many_threads {
    dchan_conformance::transport_suite!(super::tcp(), flavor = "multi_thread", worker_threads = 3);
}
