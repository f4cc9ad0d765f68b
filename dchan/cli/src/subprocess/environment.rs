//! Sets up a child's environment. The child may run `dchan` itself, which must join the same cluster but cannot share
//! the worker's address or data directory.

use std::{net::IpAddr, process::Command};

use dchan::Addr;

use crate::{
    args::{trimmed, variable},
    node::HTTP_TOKEN,
};

/// The variables that configure the node of one process.
const PER_NODE_VARIABLES: [&str; 4] =
    ["DCHAN_LISTEN", "DCHAN_ADVERTISE", "DCHAN_PROXIED", "DCHAN_DATA"];

/// Set only for a command that keeps running, so that a program can refuse to run in the other way.
pub(crate) const KEEP_RUNNING: &str = "DCHAN_KEEP_RUNNING";
/// Set only for a command that serves streams.
pub(crate) const STREAM: &str = "DCHAN_STREAM";

/// Removes the variables that are for the node of this process alone. The command inherits all others. If the removed ones
/// give the address of this node, a node that the command starts listens at a free port of the same host.
pub(super) fn adapt_to_command(command: &mut Command) {
    for name in PER_NODE_VARIABLES {
        command.env_remove(name);
    }
    command.env_remove(HTTP_TOKEN);
    command.env_remove(KEEP_RUNNING);
    command.env_remove(STREAM);

    // With an identity, the command finds its own address. The advertised host may not be on this machine.
    let has_identity = variable("DCHAN_IDENTITY").is_some();
    let advertise = if has_identity {
        None
    } else {
        address_in("DCHAN_ADVERTISE")
    };
    if let Some(listen) = address_for_command(address_in("DCHAN_LISTEN"), advertise) {
        command.env("DCHAN_LISTEN", listen.as_str());
    }
}

/// Returns the address in an environment variable, if it has a valid one.
fn address_in(name: &str) -> Option<Addr> {
    let value = variable(name)?;
    trimmed(value.to_str()?).ok()
}

/// Returns port 0 at the host where the worker's node listens. If the node listens at all addresses, such as `0.0.0.0`,
/// the host is the advertised one.
fn address_for_command(listen: Option<Addr>, advertise: Option<Addr>) -> Option<Addr> {
    let addr = match listen {
        Some(listen) if !is_wildcard(&listen) => listen,
        _ => advertise?,
    };
    Some(addr.with_port(0))
}

fn is_wildcard(addr: &Addr) -> bool {
    addr.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Args;

    #[test]
    fn a_command_listens_at_another_port_of_the_same_host() {
        for (listen, advertise, expected) in [
            ("10.0.0.1:7001", "", "10.0.0.1:0"),
            ("10.0.0.1:7001", "proxy:9", "10.0.0.1:0"),
            ("0.0.0.0:7001", "a.shop:7001", "a.shop:0"),
            ("[::]:7001", "", ""),
            ("", "", ""),
        ] {
            let found = address_for_command(listen.parse().ok(), advertise.parse().ok());
            assert_eq!(found, expected.parse().ok(), "{listen} {advertise}");
        }
    }

    #[test]
    fn each_variable_is_either_of_one_node_or_inherited() {
        const INHERITED: [&str; 10] = [
            "DCHAN_HTTP_ONLY",
            "DCHAN_NAME",
            "DCHAN_PEERS",
            "DCHAN_CLUSTER",
            "DCHAN_TRANSPORT",
            "DCHAN_IDENTITY",
            "DCHAN_CA",
            "DCHAN_CERT",
            "DCHAN_KEY",
            "DCHAN_ROUND_TRIP",
        ];
        let command = Args::command();
        let work = command.find_subcommand("work").unwrap();
        let mut found: Vec<_> =
            work.get_arguments().filter_map(|arg| arg.get_env()?.to_str()).collect();
        let mut known = [&PER_NODE_VARIABLES[..], &INHERITED].concat();
        found.sort_unstable();
        known.sort_unstable();
        assert_eq!(found, known);
    }
}
