use std::{
    fs::File,
    io::{Seek, Write},
    time::Duration,
};

use tokio::time::Instant;

use crate::system::SIZE;

/// The size of the file, which has its place on the disk before it is measured.
const FILE_BYTES: usize = 16 << 20;

/// How many jobs a second the disk stores if each is written and synced alone.
pub(crate) fn syncs_a_second(time: Duration) -> anyhow::Result<f64> {
    let mut file: File = tempfile::tempfile()?;
    file.write_all(&vec![0; FILE_BYTES])?;
    file.sync_all()?;
    file.rewind()?;
    let (start, mut count) = (Instant::now(), 0);
    while start.elapsed() < time && count < FILE_BYTES / SIZE {
        file.write_all(&[b'x'; SIZE])?;
        file.sync_data()?;
        count += 1;
    }
    Ok(count as f64 / start.elapsed().as_secs_f64())
}
