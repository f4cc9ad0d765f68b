//! Detects certificates that are about to expire.

use dchan_core::{Expiries, Expiry};

use super::{Kind, Trouble};
use crate::overview::{parts::Parts, units::time};

const RENEW: &str = "Issue it again with `dchan certs issue`, or by your own CA, and replace the files of each node. \
                     Nodes read them again without a restart.";
const REPLACE: &str = "Give each node a certificate from a new CA. Unless that is an intermediate of the same root, let all \
                       nodes trust both first: see “Rotate certificates” in the runbooks.";

pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let authorities = due(parts, |expiries| expiries.authority);
    let nodes = due(parts, |expiries| expiries.node);

    let mut troubles = Vec::new();
    troubles.extend(expiring(Kind::CaExpires, "the certificate authority", &authorities, REPLACE));
    troubles.extend(expiring(Kind::CertificateExpires, "the certificate", &nodes, RENEW));
    troubles
}

/// Returns the nodes on which a renewal of the chosen certificate is due, beginning with the one that expires first.
fn due<'a>(parts: &Parts<'a>, choose: fn(&Expiries) -> Expiry) -> Vec<(&'a str, Expiry)> {
    let mut due = Vec::new();
    for (node, report) in &parts.nodes {
        if let Some(expiry) = report.certificates.as_ref().map(choose)
            && expiry.is_due()
        {
            due.push((*node, expiry));
        }
    }

    due.sort_by_key(|(_, expiry)| expiry.remaining_seconds);
    due
}

/// Returns one problem for all these nodes, because nodes often share a certificate.
fn expiring(kind: Kind, subject: &str, due: &[(&str, Expiry)], advice: &str) -> Option<Trouble> {
    let (first, expiry) = due.first()?;
    let distance = time(expiry.remaining_seconds.unsigned_abs() as f64);
    let mut what = if expiry.remaining_seconds < 0 {
        format!("{subject} of {first} expired {distance} ago")
    } else {
        format!("{subject} of {first} expires in {distance}")
    };
    if due.len() > 1 {
        what += &format!(", and {} nodes in all need a new one", due.len());
    }

    let is_urgent = due.iter().any(|(_, expiry)| expiry.is_urgent());
    let nodes: Vec<&str> = due.iter().map(|(node, _)| *node).collect();
    let trouble = Trouble::new(kind, what)
        .critical_if(is_urgent)
        .on_each("node", &nodes)
        .why("Once it has expired, open connections go on, but the node can make no new one.")
        .todo(advice);
    Some(trouble)
}
