//! `policy check --service`: finds the rules that match no write of the services, and so hold nothing.
mod published;
mod rules;
mod template;
#[cfg(test)]
mod tests;

use super::file::PolicyFile;
use crate::shared::{failure::Failure, input::document::read_discovery, output, published_routes};
use clap::Args;
use published::Writes;
use ringfence_protocol::{Scope, api::PolicyRule, gateway::ADMISSION_PREFIX};
use rules::Finding;
use std::path::Path;

#[derive(Debug, Args)]
pub(super) struct ServiceArgs {
    /// URL of a guarded service, or a file with its discovery document; may be repeated. Each rule must then match a write
    /// of one of them.
    #[arg(long = "service", value_name = "URL|FILE")]
    sources: Vec<String>,
    /// File that contains the bearer token of an agent's account at the URL of --service.
    #[arg(long, value_name = "FILE", requires = "sources")]
    token_file: Option<String>,
    /// Scope whose rules are not for these services, such as that of a gateway's upstream; may be repeated.
    #[arg(long, value_name = "SCOPE", value_parser = Scope::pattern, requires = "sources")]
    except: Vec<Scope>,
}

impl ServiceArgs {
    /// Prints each rule or action that matches no write, and fails if there is one.
    pub(super) async fn compare(&self, file: &PolicyFile) -> Result<(), Failure> {
        if self.sources.is_empty() {
            return Ok(());
        }
        let writes = self.published_writes().await?;

        let mut failed_rules = 0;
        for (index, rule) in file.policies.rules.iter().enumerate().filter(|(_, rule)| !self.excepts(rule)) {
            let findings = rules::check(rule, &writes);
            failed_rules += usize::from(findings.iter().any(|it| matches!(it, Finding::Unmatched(_))));
            for finding in findings {
                let (level, text) = match finding {
                    Finding::Unmatched(text) => ("error", text),
                    Finding::Unchecked(text) => ("warning", text),
                };
                output::note(&format!("{level}: {}: {}", file.name_of(index), output::escape(&text)));
            }
        }

        if failed_rules == 0 {
            return Ok(());
        }
        Err(Failure::Local(format!(
            "{failed_rules} of {} rules cannot apply as written; correct them, add their service with --service, or leave \
             them out with --except SCOPE",
            file.policies.rules.len()
        )))
    }

    async fn published_writes(&self) -> Result<Vec<Writes>, Failure> {
        // One service must not learn the token of another.
        if self.token_file.is_some() && self.sources.iter().filter(|source| is_url(source)).count() != 1 {
            return Err(Failure::Usage(
                "--token-file needs exactly one URL in --service; save the discovery documents of other services, and \
                 pass the files"
                    .to_owned(),
            ));
        }

        let mut writes = Vec::new();
        for source in &self.sources {
            let document = if is_url(source) {
                published_routes::fetch(source, self.token_file.as_deref()).await?
            } else {
                read_discovery(Path::new(source))?
            };
            writes.extend(published::writes_of(document).map_err(|error| Failure::local(source, error))?);
        }
        Ok(writes)
    }

    /// The cluster itself applies the rules on the admission of runs.
    fn excepts(&self, rule: &PolicyRule) -> bool {
        let runs = Scope::pattern(&format!("{ADMISSION_PREFIX}**")).expect("a valid scope");
        let admits =
            rule.actions.list().is_some_and(|actions| actions.iter().all(|it| it.as_str() == "admit"));
        (admits && runs.intersection(&rule.scope).is_some())
            || self.except.iter().any(|scope| scope.includes(&rule.scope))
    }
}

fn is_url(source: &str) -> bool {
    source.contains("://")
}
