//! One certificate for any host, its identity file, and nodes that find their own address.

use std::{error::Error, fs, sync::Arc};

use dchan::{
    Builder, Node, StartError, Transport,
    grpc::GrpcTransport,
    quic::QuicTransport,
    tls::{Authority, Tls},
};
use dchan_test_support::soon;

const TRANSPORTS: [fn(Builder) -> Builder; 2] = [Builder::grpc, Builder::quic];

fn identity(authority: &Authority, cluster: &str) -> String {
    authority.identity_pem(&authority.issue_for_any_host(cluster).unwrap())
}

fn any_host(authority: &Authority, cluster: &str) -> Tls {
    Tls::from_identity_pem(identity(authority, cluster)).unwrap()
}

/// The error of a start that must fail, with all its causes.
async fn refusal(builder: Builder) -> String {
    let error = soon("the start fails", builder.start()).await.unwrap_err();
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[tokio::test]
async fn both_kinds_of_certificates_work_in_one_cluster() {
    for over in TRANSPORTS {
        let authority = Authority::new().unwrap();
        let shared = any_host(&authority, "dchan");
        let for_host = authority.identity_pem(&authority.issue(["127.0.0.1"]).unwrap());
        let founder = over(Node::builder("localhost:0")).tls(shared.clone()).start().await.unwrap();
        let found = over(Node::builder_for([founder.addr()])).tls(shared);
        let fixed = over(Node::builder("127.0.0.1:0")).founders([founder.addr()]).join();
        let found = soon("a start", found.start()).await.unwrap();
        let fixed = fixed.tls(Tls::from_identity_pem(for_host).unwrap());
        let fixed = soon("a start", fixed.start()).await.unwrap();
        let mut receiver = found.receiver::<u8>("n").await.unwrap();
        fixed.sender::<u8>("n").await.unwrap().send(7).await.unwrap();
        assert_eq!(soon("a message", receiver.recv()).await, Ok(Some(7)));
        let direct = &fixed.metrics().peers[&found.id()];
        assert!(
            direct.links.contains_key("dialled") && direct.dials_failed.is_empty(),
            "{direct:?}"
        );
        assert_eq!(founder.founders().await.unwrap().len(), 1);
        for node in [fixed, found, founder] {
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test]
async fn certificates_of_other_clusters_are_refused() {
    for over in TRANSPORTS {
        let [ours, other] = [Authority::new().unwrap(), Authority::new().unwrap()];
        let founder = over(Node::builder("127.0.0.1:0")).tls(any_host(&ours, "dchan"));
        let founder = founder.start().await.unwrap();
        let join = || over(Node::builder_for([founder.addr()]));
        let trusts_ours = identity(&other, "dchan") + ours.certificate_pem();
        for (builder, reason) in [
            (join().tls(any_host(&ours, "shop")), "the certificate is for the cluster shop"),
            (join().tls(any_host(&ours, "shop")).cluster("shop"), "cluster name"),
            (join().tls(any_host(&other, "dchan")), "UnknownIssuer"),
            (
                join().tls(Tls::from_identity_pem(trusts_ours).unwrap()),
                "does not know the authority",
            ),
        ] {
            let said = refusal(builder).await;
            assert!(said.contains(reason), "{reason}: {said}");
        }
        assert_eq!(founder.view().borrow().nodes.len(), 1);
        founder.shutdown().await.unwrap();
    }
}

/// A transport of the program's own bypasses the builder's check, so only the peer can refuse.
#[tokio::test]
async fn a_node_that_claims_another_cluster_than_its_certificate_is_refused() {
    type Custom = fn(Tls) -> Arc<dyn Transport>;
    let custom: [Custom; 2] = [
        |tls| Arc::new(GrpcTransport::new().tls(tls)),
        |tls| Arc::new(QuicTransport::new().tls(tls)),
    ];
    for transport in custom {
        let authority = Authority::new().unwrap();
        for [listener, dialler] in [["dchan", "shop"], ["shop", "dchan"]] {
            let of = |cluster| transport(any_host(&authority, cluster));
            let founder =
                Node::builder("127.0.0.1:0").transport(of(listener)).start().await.unwrap();
            let said = refusal(Node::builder_for([founder.addr()]).transport(of(dialler))).await;
            assert!(said.contains("the certificate is for dchan://any-host/"), "{said}");
            assert_eq!(founder.view().borrow().nodes.len(), 1);
            founder.shutdown().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_replaced_identity_file_takes_effect_without_a_restart() {
    for over in TRANSPORTS {
        let [old, new] = [Authority::new().unwrap(), Authority::new().unwrap()];
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.pem");
        fs::write(&path, identity(&old, "dchan")).unwrap();
        let tls = Tls::from_identity_file(&path).unwrap();
        let founder = over(Node::builder("127.0.0.1:0")).tls(tls.clone()).start().await.unwrap();
        let join =
            |authority| over(Node::builder_for([founder.addr()])).tls(any_host(authority, "dchan"));
        fs::write(&path, identity(&new, "dchan")).unwrap();
        tls.reload().unwrap();
        assert!(refusal(join(&old)).await.contains("UnknownIssuer"));
        soon("a start", join(&new).start()).await.unwrap().shutdown().await.unwrap();
        founder.shutdown().await.unwrap();
    }
}

#[test]
fn an_identity_file_has_three_parts_in_any_order_and_nothing_else() {
    let authority = Authority::new().unwrap();
    let issued = authority.issue_for_any_host("a shop").unwrap();
    let (ca, ca_key) = (authority.certificate_pem(), &*authority.key_pem());
    let (certificate, key) = (issued.certificate_pem(), issued.key_pem());
    assert!(!authority.identity_pem(&issued).contains(ca_key));
    for parts in [[ca, certificate, key], [key, ca, certificate], [certificate, key, ca]] {
        let tls = Tls::from_identity_pem(parts.concat().replace('\n', "\r\n")).unwrap();
        assert!(tls.is_for_any_host("a shop") && !tls.is_for_any_host("a"));
        assert!(tls.names().is_empty() && !tls.is_for("127.0.0.1"));
    }
    for (parts, reason) in [
        (&[][..], "expected certificates"),
        (&[ca, ca_key], "one certificate of a node in PEM: found 0"),
        (&[ca, certificate, certificate, key], "one certificate of a node in PEM: found 2"),
        (&[certificate, key], "the certificate of the authority"),
        (&[ca, certificate], "a private key"),
        (&[ca, certificate, key, ca_key], "the key of the authority must never be in this file"),
        (&[ca, certificate, ca_key], "the certificate and its key"),
    ] {
        let said = Tls::from_identity_pem(parts.concat()).unwrap_err().to_string();
        assert!(said.contains(reason), "{reason}: {said}");
    }
    for name in [String::new(), "x".repeat(256)] {
        assert!(
            authority
                .issue_for_any_host(&name)
                .unwrap_err()
                .to_string()
                .contains("1 to 255")
        );
    }
}

#[tokio::test]
async fn a_node_does_not_guess_which_founder_it_is() {
    let both = Node::builder_for(["127.0.0.1:1", "127.0.0.1:2"]).join_unless_founder();
    let said = refusal(both).await;
    assert!(said.contains("both 127.0.0.1:1 and 127.0.0.1:2 are on this machine"), "{said}");
    let none = Node::builder_for([""; 0]).start().await;
    assert!(matches!(none, Err(StartError::Config(_))), "{none:?}");
}
