//! Transports that deliver their frames, and still harm a cluster. The check that catches one names the cause.

use std::collections::BTreeSet;

use dchan_conformance::{
    rule::{self, Outcome},
    transport::RULES,
};
use dchan_core::MemoryNetwork;

use super::{Cage, Strangers, ZOO, beast::Beast, harmful::Harm};

/// Each harm, a rule that it fails, and words of what the check has seen.
const HARMS: &[(Harm, &str, &str)] = &[
    (Harm::HidesRefusals, "t_dial_4", "`ConnectionRefused`"),
    (Harm::HidesRefusals, "c_kill_1", "the job of a killed worker moves"),
    (Harm::CapsLanes, "t_lanes_2", "1024 of 65536 first frames of unfinished lanes"),
    (Harm::CapsLanes, "c_channel_2", "each channel needed a lane"),
    (Harm::AwaitsAcks, "t_prompt_2", "Nagle's algorithm"),
    (Harm::Lingers, "t_prompt_1", "wait for a batch to fill"),
    (Harm::CutsReservedLanes, "t_ord_2", "were changed"),
    (Harm::RemembersRefusals, "t_dial_5", "an earlier dial to this address had failed"),
    (Harm::CapsConnections, "t_accept_3", "32 connections were open"),
    (Harm::SleepsThroughBreaks, "t_wake_1", "`recv` wakes its task when the peer drops"),
    (Harm::BreaksInDial, "t_dial_6", "before_it_stood"),
    (Harm::LeaksDroppedListens, "t_listen_4", "the future of `listen` was dropped"),
    (Harm::LeaksDroppedCloses, "t_abort_3", "the future of `close` was dropped"),
    (Harm::NamesTheIssuer, "t_peer_2", "the identity names [\"authority\"]"),
    (Harm::NamesTheIssuer, "c_start_1", "a node joins the cluster"),
];

/// The rules that [`Beast::SwapsMessages`] fails.
const RULES_OF_ORDER: [&str; 2] = ["c_channel_1", "c_call_1"];

#[test]
fn every_harmful_transport_fails_a_check_that_names_the_cause() {
    for (harm, rule, cause) in HARMS {
        let seen = seen_by(rule, Beast::Tame, *harm);
        assert!(seen.contains(cause), "{harm:?}, {rule}: {seen}");
    }
}

#[test]
fn swapped_messages_are_seen_in_channels_and_calls() {
    for rule in RULES_OF_ORDER {
        let seen = seen_by(rule, Beast::SwapsMessages, Harm::None);
        assert!(seen.contains("out of order"), "{rule}: {seen}");
    }
}

#[test]
fn there_is_somebody_for_each_rule() {
    let mut caught = BTreeSet::from(RULES_OF_ORDER);
    caught.extend(HARMS.iter().map(|(_, rule, _)| *rule));
    caught.extend(ZOO.iter().flat_map(|(_, about)| *about));
    assert_eq!(caught, RULES.iter().map(|rule| rule.name).collect());
}

#[test]
fn the_same_without_a_fault_passes() {
    for rule in RULES {
        assert_eq!(run(rule.name, Beast::Tame, Harm::None), Ok(()));
    }
}

/// Returns the failure of a check without the text of its rule, which is there whatever the cause was.
fn seen_by(rule: &str, beast: Beast, harm: Harm) -> String {
    let Err(failure) = run(rule, beast, harm) else {
        panic!("{beast:?} with {harm:?} escapes {rule}");
    };
    failure.0.split_once("seen: ").unwrap().1.to_owned()
}

/// Each check has its own runtime, so that no task of a failed one lives on.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(name: &str, beast: Beast, harm: Harm) -> Outcome {
    let rule = RULES.iter().find(|rule| rule.name == name).unwrap();
    let seed = rule::seed();
    let network = MemoryNetwork::new(fastrand::u64(..));
    let cage = Cage { network, beast, harm: Some(harm), strangers: Strangers::Stay };
    rule.check(seed, &cage).await
}
