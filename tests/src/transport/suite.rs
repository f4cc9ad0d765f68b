use super::*;
use crate::rule::{Rule, table};

/// Passes the names of the checks to a macro.
#[doc(hidden)]
#[macro_export]
macro_rules! __transport_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            t_ord_1 t_ord_2 t_whole_1 t_whole_2 t_once_1 t_lanes_1 t_lanes_2 t_duplex_1
            t_batch_1 t_cancel_1 t_cancel_2 t_cancel_3 t_flush_1 t_prompt_1 t_prompt_2 t_wake_1
            t_back_1 t_back_2
            t_close_1 t_close_2 t_close_3 t_abort_1 t_abort_2 t_abort_3 t_break_1 t_malformed_1 t_tidy_1
            t_dial_1 t_dial_2 t_dial_3 t_dial_4 t_dial_5 t_dial_6
            t_listen_1 t_listen_2 t_listen_3 t_listen_4 t_accept_1 t_accept_2 t_accept_3 t_peer_1 t_peer_2
            c_start_1 c_channel_1 c_channel_2 c_call_1 c_kill_1
        }
    };
}
__transport_rules! {
    table,
    /// All rules of the transport contract, which [`transport_suite!`](crate::transport_suite) checks.
    RULES: dyn TransportFixture;
}

/// Empty, so that a program which checks this list after [`RULES`] checks each rule once.
#[doc(hidden)]
pub const FURTHER_RULES: &[Rule<dyn TransportFixture>] = &[];

/// Generates one `#[tokio::test]` for each rule of the transport contract.
///
/// The rules include whole clusters: founders with Raft, channels, calls and a killed node. Their data directories are
/// temporary.
///
/// Takes an expression that creates a [`TransportFixture`](crate::transport::TransportFixture), followed by any
/// runtime arguments for `#[tokio::test]`. The calling crate needs tokio with the feature `macros`.
#[macro_export]
macro_rules! transport_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::__transport_rules!($crate::__rule_tests, transport; $fixture; [$($($runtime)+)?];);
    };
}
