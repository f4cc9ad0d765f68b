//! What the files for deploying promise, and their validators do not check.

use crate::process::{Cluster, is_sighup_ignored};

const DOCKERFILE: &str = include_str!("../../../../Dockerfile");
const UNIT: &str = include_str!("../../../../docs/deploy/dchan.service");
const MANIFESTS: [&str; 3] = [
    include_str!("../../../../docs/deploy/api.yaml"),
    include_str!("../../../../docs/deploy/founders.yaml"),
    include_str!("../../../../docs/deploy/workers.yaml"),
];

/// Returns whether systemd restarts the unit after this exit code, by the table in `systemd.service(5)`.
fn restarts_after(code: i32) -> bool {
    let setting = |name| UNIT.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let lists_code = |name| setting(name).split(' ').any(|listed| listed == code.to_string());

    let is_success = code == 0 || lists_code("SuccessExitStatus=");
    let is_wanted = match setting("Restart=") {
        "always" => true,
        "on-failure" => !is_success,
        other => panic!("Restart={other}"),
    };
    is_wanted && !lists_code("RestartPreventExitStatus=")
}

#[test]
fn the_unit_restarts_a_founder_after_a_signal_and_not_after_a_wrong_option() {
    if is_sighup_ignored() {
        return dchan_test_support::not_tested("SIGHUP is ignored here");
    }

    let cluster = Cluster::of::<1>();
    let mut founder = cluster.node(0).ready();
    founder.signal("-HUP");
    assert!(restarts_after(founder.wait().code().unwrap()));

    let mut wrong = cluster.spawn(cluster.program().args(["node", "--peers", "nonsense"]));
    assert!(!restarts_after(wrong.wait().code().unwrap()));
}

#[test]
fn the_manifests_have_what_the_restricted_level_of_pod_security_demands() {
    let demands = [
        "runAsNonRoot: true",
        "seccompProfile: { type: RuntimeDefault }",
        "allowPrivilegeEscalation: false",
        "capabilities: { drop: [ALL] }",
    ];
    for manifest in MANIFESTS {
        for demand in demands {
            assert!(manifest.contains(demand), "{demand} is missing in:\n{manifest}");
        }
    }
}

#[test]
fn the_image_has_the_public_certificate_authorities() {
    let (_, last_stage) = DOCKERFILE.rsplit_once("\nFROM ").unwrap();
    let mut installs = last_stage.lines().filter(|line| line.contains("apt-get install"));
    assert!(installs.any(|line| line.contains(" ca-certificates")), "{last_stage}");
}
