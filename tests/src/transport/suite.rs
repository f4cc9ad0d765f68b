use super::*;
use crate::rule::table;

/// Passes the names of the basic checks to a macro. What passes them must go on passing, so the list is final.
#[doc(hidden)]
#[macro_export]
macro_rules! __transport_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            t_ord_1 t_whole_1 t_whole_2 t_once_1 t_lanes_1 t_duplex_1
            t_batch_1 t_cancel_1 t_cancel_2 t_flush_1 t_back_1 t_back_2
            t_close_1 t_close_2 t_close_3 t_abort_1 t_abort_2 t_break_1 t_malformed_1 t_tidy_1
            t_dial_1 t_dial_2 t_dial_3 t_listen_1 t_listen_2 t_listen_3 t_accept_1 t_accept_2
            t_cancel_3 t_peer_1
        }
    };
}
__transport_rules! {
    table,
    /// The basic rules, which [`transport_suite!`](crate::transport_suite) checks.
    RULES: dyn TransportFixture;
}

/// Passes the names of the further checks to a macro.
#[doc(hidden)]
#[macro_export]
macro_rules! __further_transport_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            t_ord_2 t_lanes_2 t_prompt_1 t_prompt_2 t_wake_1 t_abort_3
            t_dial_4 t_dial_5 t_dial_6 t_listen_4 t_accept_3 t_peer_2
            c_start_1 c_channel_1 c_channel_2 c_call_1 c_kill_1
        }
    };
}
__further_transport_rules! {
    table,
    /// The rules that [`full_transport_suite!`](crate::full_transport_suite) checks besides [`RULES`].
    FURTHER_RULES: dyn TransportFixture;
}

/// Generates one `#[tokio::test]` for each basic rule of the transport contract.
/// [`full_transport_suite!`](crate::full_transport_suite) checks the further rules too.
///
/// Takes an expression that creates a [`TransportFixture`](crate::transport::TransportFixture), followed by any runtime
/// arguments for `#[tokio::test]`. The calling crate needs tokio with the feature `macros`.
#[macro_export]
macro_rules! transport_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::__transport_rules!($crate::__rule_tests, transport; $fixture; [$($($runtime)+)?];);
    };
}

/// Generates one `#[tokio::test]` for each rule of the transport contract, basic or further.
///
/// The further rules include whole clusters: founders with Raft, channels, calls and a killed node. Their data
/// directories are temporary.
///
/// Takes the same arguments as [`transport_suite!`](crate::transport_suite), and includes its tests.
#[macro_export]
macro_rules! full_transport_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::transport_suite!($fixture $(, $($runtime)+)?);
        $crate::__further_transport_rules!($crate::__rule_tests, transport; $fixture; [$($($runtime)+)?];);
    };
}
