//! Sets up a child's environment. The child may run `dchan` itself, which must join the same cluster but cannot share
//! the worker's address or data directory.

use std::{net::IpAddr, process::Command};

use dchan::Addr;

use crate::{
    args::{trimmed, variable},
    node::HTTP_TOKEN,
};

/// The variables that configure the node of one process.
const PER_NODE_VARIABLES: [&str; 3] = ["DCHAN_LISTEN", "DCHAN_ADVERTISE", "DCHAN_DATA"];

/// Removes the variables that are for the node of this process alone. The command inherits all others. If one of them
/// tells the address of this node, nodes of the command listen at free ports of the same host.
pub(super) fn adapt_to_command(command: &mut Command) {
    for name in PER_NODE_VARIABLES {
        command.env_remove(name);
    }
    command.env_remove(HTTP_TOKEN);
    let address = |name| trimmed(variable(name)?.to_str()?).ok();
    // With an identity, the command finds its own address. The advertised host may not be on this machine.
    let has_identity = variable("DCHAN_IDENTITY").is_some();
    let advertise = address("DCHAN_ADVERTISE").filter(|_| !has_identity);
    if let Some(listen) = address_for_command(address("DCHAN_LISTEN"), advertise) {
        command.env("DCHAN_LISTEN", listen.as_str());
    }
}

/// Returns port 0 at the host that the worker's node listens at or, if it listens at all addresses, advertises.
fn address_for_command(listen: Option<Addr>, advertise: Option<Addr>) -> Option<Addr> {
    let is_one_host =
        |addr: &Addr| !addr.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    listen.filter(is_one_host).or(advertise).map(|addr| addr.with_port(0))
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
        const INHERITED: [&str; 8] = [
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
