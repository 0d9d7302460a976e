//! `examine`, on which `leasehold doctor` is based: collects the findings of all nodes, and checks whether a majority
//! answers.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::examine::{Finding, Severity};

use crate::config;
use crate::state::node::{Node, merge_alike};
use crate::state::shared::Shared;

/// How long a node's checks may take.
const TIMEOUT: Duration = Duration::from_secs(30);

impl Shared {
    pub(crate) async fn examine(&self) -> Vec<Finding> {
        let reports = join_all(self.nodes.iter().map(|node| self.examine_node(node))).await;
        let answering = reports.iter().filter(|report| report.is_ok()).count();
        let of_nodes = self.nodes.iter().zip(reports).flat_map(|(node, report)| {
            let findings = report.unwrap_or_else(|why| {
                let message = format!("the node has no vote ({why})");
                let remedy = "restore it at the same address";
                vec![Finding::new("replication", Severity::Warning, message, remedy)]
            });
            findings.into_iter().map(move |finding| (&*node.label, finding))
        });
        let mut findings = self.config.warnings.clone();
        findings.extend(config::even_size(self.nodes.len()));
        findings.push(self.availability(answering));
        findings.extend(self.config.findings.iter().cloned());
        findings.extend(merge_alike(of_nodes).into_iter().map(|(labels, mut finding)| {
            finding.message = format!("{labels}: {}", finding.message);
            finding
        }));
        findings
    }

    async fn examine_node(&self, node: &Node) -> Result<Vec<Finding>, String> {
        let report = self.env.clock.in_time(self.env.now() + TIMEOUT, node.engine.examine()).await;
        report.ok_or_else(|| format!("no answer within {TIMEOUT:?}"))?.map_err(|error| error.to_string())
    }

    fn availability(&self, answering: usize) -> Finding {
        let (all, majority) = (self.nodes.len(), self.majority());
        let found = format!("{answering} of {all} nodes answer, and a lock needs {majority}");
        let effect = match answering.checked_sub(majority) {
            Some(1..) => return Finding::fine("replication", found),
            Some(0) => "one more failure makes locks unavailable",
            None => "locks are unavailable",
        };
        let remedy = "restore the other nodes";
        Finding::new("replication", Severity::Warning, format!("{found}, so {effect}"), remedy)
    }
}
