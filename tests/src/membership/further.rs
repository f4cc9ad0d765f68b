//! Further rules, for the ways in which a node uses its membership.

use std::time::Duration;

use dchan_core::{Boot, Change, Incarnation, NodeEntry};
use futures::future::try_join_all;
use tokio::time::timeout;

use super::{
    changing::shown_at_once,
    fixture::MembershipFixture,
    world::{World, all_see, leaving_no_task},
};
use crate::{
    bounded::bounded,
    failure::{Outcome, ensure},
};

/// M-APPLY-5: M-APPLY-2 holds for each of many concurrent calls on one node, also if they share a commit.
pub async fn m_apply_5(fixture: &dyn MembershipFixture) -> Outcome {
    const CALLS: u64 = 50;
    let world = World::new(fixture);
    let members = world.founders().await?;

    for member in &members {
        try_join_all((0..CALLS).map(|counter| shown_at_once(member, counter))).await?;
    }

    let total = members.len() * CALLS as usize;
    all_see(&members, "all receivers", |view| view.receivers.len() == total).await?;
    world.end(members).await
}

/// M-VIEW-2: A watch receiver that `view` returned before `start` is told of all later changes. A node keeps that one.
pub async fn m_view_2(fixture: &dyn MembershipFixture) -> Outcome {
    let world = World::new(fixture);
    let mut members = world.founders().await?;
    let mut newcomer = world.newcomer().await?;

    let mut early = newcomer.membership.view();
    bounded("start", newcomer.start()).await??;
    early.mark_unchanged();

    let receiver = members[0].receiver(1);
    members[0].apply(&[receiver.comes()]).await?;
    loop {
        let told = bounded("a change of the view from before `start`", early.changed()).await?;
        ensure!(told.is_ok(), "the view from before `start` has ended");
        if receiver.is_in(&early.borrow_and_update()) {
            break;
        }
    }

    members.push(newcomer);
    world.end(members).await
}

/// M-LEAVE-3: `leave` stops all tasks even if the membership is not dropped, and even if `start` has failed.
pub async fn m_leave_3(fixture: &dyn MembershipFixture) -> Outcome {
    let mut kept = Vec::new();
    let leaving = async {
        let world = World::new(fixture);
        let mut members = world.founders().await?;

        // A node cannot start while the view has a higher incarnation of it. It may fail, or wait.
        let mut older = world.newcomer().await?;
        let entry = NodeEntry {
            addr: older.me.addr.clone(),
            boot: Boot(older.me.boot.0 ^ 1),
            incarnation: Incarnation(older.me.incarnation.0 + 1000),
            tags: Default::default(),
        };
        members[0].apply(&[Change::Node { id: older.me.id, entry }]).await?;
        let _failed = timeout(Duration::from_secs(1), older.start()).await;
        members.push(older);

        for member in &members {
            kept.push(member.membership.clone());
        }
        world.end(members).await
    };

    let outcome = leaving_no_task(leaving).await;
    drop(kept);
    outcome
}
