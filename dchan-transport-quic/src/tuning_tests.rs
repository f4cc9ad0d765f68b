//! The throughput on paths that reorder or lose packets, in virtual time.

use std::{sync::Arc, time::Duration};

use crate::{
    tuning,
    virtual_path::{Fault, bytes_delivered},
};

#[test]
fn late_packets_leave_most_of_the_throughput() {
    let time = Duration::from_secs(1);
    let clean = bytes_delivered(tuning::config(), Fault::None, time);

    // The round trip takes 20 ms. quinn's defaults give the first kind of packet up because it is overtaken, and the
    // second also because of its age.
    for delay in [2, 12].map(Duration::from_millis) {
        let reordered = bytes_delivered(tuning::config(), Fault::Late(delay), time);
        assert!(reordered > clean / 2, "{delay:?} late: {reordered} of {clean} bytes");
    }
}

#[test]
fn waiting_for_late_packets_costs_no_throughput_if_they_are_lost() {
    let time = Duration::from_secs(5);
    let by_default = bytes_delivered(Arc::default(), Fault::Lost, time);
    let tuned = bytes_delivered(tuning::config(), Fault::Lost, time);
    assert!(tuned > by_default * 9 / 10, "{tuned} bytes, and {by_default} with quinn's defaults");
}
