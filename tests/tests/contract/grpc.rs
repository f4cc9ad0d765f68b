//! The gRPC transport keeps the contract.

use dchan_conformance::transport::TcpFixture;
use dchan_core::tls::{Authority, Tls};
use dchan_transport_grpc::GrpcTransport;

fn plain() -> TcpFixture {
    TcpFixture::new(GrpcTransport::new(), &GARBAGE)
}

fn encrypted() -> TcpFixture {
    let authority = Authority::new().expect("an authority");
    let issued = authority.issue(["127.0.0.1"]).expect("a certificate");
    let (ca, own, key) = (authority.certificate_pem(), issued.certificate_pem(), issued.key_pem());
    let tls = Tls::from_pem(ca, own, key).expect("they go together");
    TcpFixture::new(GrpcTransport::new().tls(tls), &GARBAGE)
}

/// Nothing at all, another protocol, and HTTP/2 that goes wrong after its preface. Calls that go wrong
/// inside are tried in the transport's own crate.
const GARBAGE: [&[u8]; 4] = [
    b"",
    b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x00",
];

mod on_one_thread {
    dchan_conformance::transport_suite!(super::plain());
}

mod on_many_threads {
    dchan_conformance::transport_suite!(
        super::plain(),
        flavor = "multi_thread",
        worker_threads = 3
    );
}

mod encrypted {
    dchan_conformance::transport_suite!(super::encrypted());
}
