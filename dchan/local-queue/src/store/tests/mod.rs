use std::{path::Path, time::Duration};

use bytes::Bytes;

use super::{Counts, Insertion, NewJob, State, Store, StoreError};

mod crashes;
mod damage;
mod delays;
mod disk;
mod full;
mod kill;
mod lost_files;
mod model;
mod recorded;
mod salvage;
mod store;

/// A job with this id, ready at once.
fn job(id: u128, body: impl Into<Bytes>) -> NewJob {
    NewJob {
        id,
        schema: Bytes::from_static(b"schema"),
        body: body.into(),
        delay: Duration::ZERO,
        unique: None,
        attempts: 0,
    }
}

fn open(dir: &Path) -> Store {
    Store::open(dir).unwrap()
}
