use super::*;
use crate::rule::{Rule, table};

/// Passes the names of the checks to a macro.
#[doc(hidden)]
#[macro_export]
macro_rules! __membership_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            m_start_1 m_start_2 m_apply_1 m_apply_2 m_apply_3 m_apply_4 m_apply_5
            m_node_1 m_node_2 m_gone_1 m_receiver_1 m_view_1 m_view_2 m_status_1
            m_leave_1 m_leave_2 m_leave_3
        }
    };
}
__membership_rules! {
    table,
    /// All rules of the membership contract, which [`membership_suite!`](crate::membership_suite) checks.
    RULES: dyn MembershipFixture;
}

/// Empty, so that a program which checks this list after [`RULES`] checks each rule once.
#[doc(hidden)]
pub const FURTHER_RULES: &[Rule<dyn MembershipFixture>] = &[];

/// Generates one `#[tokio::test]` for each rule of the membership contract.
///
/// Takes an expression that creates a [`MembershipFixture`](crate::membership::MembershipFixture), followed by any
/// runtime arguments for `#[tokio::test]`. The calling crate needs tokio with the feature `macros`.
#[macro_export]
macro_rules! membership_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::__membership_rules!($crate::__rule_tests, membership; $fixture; [$($($runtime)+)?];);
    };
}
