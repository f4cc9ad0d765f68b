"""Broadcasts between network namespaces whose uplinks are limited, with a tree and without."""

import sys
import time

from figures import TREE_RECEIVERS, UPLINK_MBITS
from lab import Lab, new_lab
from programs import COMMAND, run

MESSAGE_BYTES = 10_000
MESSAGES = 1000
OPTIONS = {"tree": [], "no-tree": ["--no-tree"]}


class Namespace:
    """A network namespace, which lasts as long as the lab."""

    def __init__(self, lab: Lab) -> None:
        holder = lab.start("unshare", "--net", "sh", "-c", "echo ready >&2 && exec sleep infinity")
        holder.wait_for_line("ready")
        self.pid = holder.pid
        self.enter = ["nsenter", "--net", "--target", self.pid]

    def configure(self, *commands: str) -> None:
        run(*self.enter, "sh", "-ec", "\n".join(commands))


def trees(reps: int, share: float) -> dict[str, dict[str, list[float]]]:
    """Returns the Mbit/s that each receiver gets, by the number of receivers. `share` shortens the broadcast."""
    figures: dict[str, dict[str, list[float]]] = {}
    for _ in range(reps):
        for receivers in TREE_RECEIVERS:
            for way, options in OPTIONS.items():
                with new_lab() as lab:
                    mbits = broadcast(lab, receivers, round(MESSAGES * share), options)
                figures.setdefault(str(receivers), {}).setdefault(way, []).append(round(mbits, 2))
    return figures


def broadcast(lab: Lab, receivers: int, messages: int, options: list[str]) -> float:
    certs = lab.dir / "certs"
    lab.dchan("certs", "init", "--dir", certs).wait()
    lab.dchan("certs", "issue", "--any-host", "--dir", certs).wait()
    lab.env |= {"DCHAN_IDENTITY": str(certs / "identity.pem"), "DCHAN_PEERS": "10.0.0.1:7001"}

    switch = Namespace(lab)
    switch.configure("ip link add name switch type bridge", "ip link set dev switch up")

    def on_new_host(number: int, *arguments: object) -> list[object]:
        return [*add_host(lab, switch, number).enter, COMMAND, *arguments, "--listen", f"10.0.0.{number}:7001"]

    lab.start(*on_new_host(1, "node")).wait_for_line(" ready ")
    receiving = [lab.start(*on_new_host(3 + number, "recv", "files", "--count", messages)) for number in range(receivers)]
    for receiver in receiving:
        receiver.wait_for_line(" ready ")

    lines = lab.dir / "lines"
    lines.write_bytes(b"".join(b"%0*d\n" % (MESSAGE_BYTES, number) for number in range(messages)))
    sending = on_new_host(2, "send", "files", "--broadcast", *options)

    began = time.monotonic()
    lab.start(*sending, stdin=lines).wait()
    seconds = time.monotonic() - began

    if any(receiver.wait().output.read_bytes() != lines.read_bytes() for receiver in receiving):
        sys.exit("a receiver has not got the whole broadcast")
    return messages * MESSAGE_BYTES * 8 / seconds / 1e6


def add_host(lab: Lab, switch: Namespace, number: int) -> Namespace:
    host = Namespace(lab)
    switch.configure(
        f"ip link add name port{number} type veth peer name eth0 netns {host.pid}",
        f"ip link set dev port{number} master switch up",
    )
    host.configure(
        "ip link set dev lo up",
        f"ip address add 10.0.0.{number}/24 dev eth0",
        "ip link set dev eth0 up",
        f"tc qdisc add dev eth0 root tbf rate {UPLINK_MBITS}mbit burst 64k limit 512k",
        # BBR would take the burst for the rate of the link, and lose most packets.
        "echo reno >/proc/sys/net/ipv4/tcp_congestion_control",
    )
    return host
