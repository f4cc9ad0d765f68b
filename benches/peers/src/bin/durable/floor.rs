//! The least that a replicated push can take: a round trip to the leader, one to a follower, and an `fdatasync`.

use std::{
    io::{self, Read, Seek, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    job::SMALL,
    report::{Report, median_millis},
};

const SYNCS: usize = 200;
const ROUND_TRIPS: usize = 2000;

pub(crate) fn measure(report: &mut Report) -> anyhow::Result<()> {
    let sync = median_millis(&syncs()?);
    let round_trip = median_millis(&round_trips()?);
    report.add("fdatasync", "ms", "machine", sync);
    report.add("round-trip", "ms", "machine", round_trip);
    report.add("floor", "ms", "machine", sync + 2.0 * round_trip);
    Ok(())
}

fn syncs() -> io::Result<Vec<Duration>> {
    // The file has its place on the disk before it is measured.
    let mut file = tempfile::tempfile()?;
    file.write_all(&[0; SYNCS * SMALL])?;
    file.sync_all()?;
    file.rewind()?;
    time_each(SYNCS, || {
        file.write_all(&[b'x'; SMALL])?;
        file.sync_data()
    })
}

fn round_trips() -> anyhow::Result<Vec<Duration>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (mut far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let echo = thread::spawn(move || -> io::Result<()> {
        let mut job = [0; SMALL];
        for _ in 0..ROUND_TRIPS {
            far.read_exact(&mut job)?;
            far.write_all(&job)?;
        }
        Ok(())
    });
    let times = time_each(ROUND_TRIPS, || {
        near.write_all(&[b'x'; SMALL])?;
        near.read_exact(&mut [0; SMALL])
    })?;
    echo.join().map_err(|_| anyhow::anyhow!("the echoing thread has panicked"))??;
    Ok(times)
}

fn time_each(count: usize, mut step: impl FnMut() -> io::Result<()>) -> io::Result<Vec<Duration>> {
    let mut times = Vec::with_capacity(count);
    for _ in 0..count {
        let start = Instant::now();
        step()?;
        times.push(start.elapsed());
    }
    Ok(times)
}
