use super::*;
use crate::rule::table;

/// Passes the names of the basic checks to a macro. What passes them must go on passing, so the list is final.
#[doc(hidden)]
#[macro_export]
macro_rules! __membership_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            m_start_1 m_start_2 m_apply_1 m_apply_2 m_apply_3 m_apply_4
            m_node_1 m_node_2 m_gone_1 m_receiver_1 m_view_1 m_status_1 m_leave_1 m_leave_2
        }
    };
}
__membership_rules! {
    table,
    /// The basic rules, which [`membership_suite!`](crate::membership_suite) checks.
    RULES: dyn MembershipFixture;
}

/// Passes the names of the further checks to a macro.
#[doc(hidden)]
#[macro_export]
macro_rules! __further_membership_rules {
    ($then:path, $($more:tt)*) => {
        $then! { $($more)*
            m_apply_5 m_view_2 m_leave_3
        }
    };
}
__further_membership_rules! {
    table,
    /// The rules that [`full_membership_suite!`](crate::full_membership_suite) checks besides [`RULES`].
    FURTHER_RULES: dyn MembershipFixture;
}

/// Generates one `#[tokio::test]` for each basic rule of the membership contract.
/// [`full_membership_suite!`](crate::full_membership_suite) checks the further rules too.
///
/// Takes an expression that creates a [`MembershipFixture`](crate::membership::MembershipFixture), followed by any
/// runtime arguments for `#[tokio::test]`. The calling crate needs tokio with the feature `macros`.
#[macro_export]
macro_rules! membership_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::__membership_rules!($crate::__rule_tests, membership; $fixture; [$($($runtime)+)?];);
    };
}

/// Generates one `#[tokio::test]` for each rule of the membership contract, basic or further.
///
/// Takes the same arguments as [`membership_suite!`](crate::membership_suite), and includes its tests.
#[macro_export]
macro_rules! full_membership_suite {
    ($fixture:expr $(, $($runtime:tt)+)?) => {
        $crate::membership_suite!($fixture $(, $($runtime)+)?);
        $crate::__further_membership_rules!($crate::__rule_tests, membership; $fixture; [$($($runtime)+)?];);
    };
}
