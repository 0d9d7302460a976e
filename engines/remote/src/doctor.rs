//! The findings of `doctor`: what the service says about the caller and about its engines.

use leasehold_core::Result;
use leasehold_core::examine::Finding;

use crate::connection::call::Call;
use crate::service::Service;
use crate::wire;

impl Service {
    pub(crate) async fn examine(&self) -> Result<Vec<Finding>> {
        let info: wire::Info = self.any.request(&Call::get("examine", "/v1/info")).await?;
        let names = if info.prefixes.iter().any(String::is_empty) {
            "all names".to_owned()
        } else {
            format!("names that start with `{}`", info.prefixes.join("`, `"))
        };
        let mut findings = vec![
            Finding::fine(
                "service",
                format!("leasehold {} serves the engine `{}`", info.version, info.engine.engine),
            ),
            Finding::fine(
                "rights",
                format!("`{}` has `{}` on {names}", info.principal, info.rights.join("`, `")),
            ),
        ];
        findings.extend(self.url_warnings.iter().cloned());
        let engines = info.routes.iter().map(|route| &route.engine).chain([&info.engine]);
        for mut finding in engines.flat_map(wire::Engine::findings) {
            finding.remedy.get_or_insert_with(|| "follow the message's advice".into());
            // Skips duplicates, because routes that share an engine repeat its warnings.
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
        Ok(findings)
    }
}
