//! Measures dchan beside the bare socket: see the library.

#[cfg(unix)]
fn main() -> anyhow::Result<()> {
    dchan_benches::run(dchan_benches::Contenders::new())
}

#[cfg(not(unix))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("the benchmarks need Unix")
}
