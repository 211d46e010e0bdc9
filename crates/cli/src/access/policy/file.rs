//! A policy file: its validation, and the warnings about rules that hold less than they seem to.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::document::{line_of, parse_text, read_text},
    output,
};
use ringfence_client::{Call, Error};
use ringfence_core::{OperationRequest, PolicyEvaluator, Refusal, RequestKind};
use ringfence_gateway::Preset;
use ringfence_protocol::{
    Role,
    api::{Policies, PolicyRule},
    gateway::GatewayReplicas,
    json,
};
use std::{collections::BTreeMap, path::Path, time::Duration};

/// The preset of each upstream, by name.
pub(crate) type Upstreams = BTreeMap<String, Option<Preset>>;

pub(crate) struct PolicyFile {
    pub(crate) policies: Policies,
    text: String,
}

/// Returns the upstreams that gateways have reported.
pub(crate) async fn reported_upstreams(target: &ConnectionArgs) -> Option<Upstreams> {
    let replicas: GatewayReplicas = target
        .client(Role::Admin)
        .ok()?
        .ask(Call::get("/v1/gateways").within(Duration::from_secs(2)))
        .await
        .ok()?
        .body;
    let upstreams = replicas.items.into_iter().flat_map(|replica| replica.upstreams);
    Some(
        upstreams
            .map(|it| (it.name.to_string(), it.preset.and_then(|name| name.as_str().parse().ok())))
            .collect(),
    )
}

impl PolicyFile {
    pub(crate) fn read(file: &Path) -> Result<Self, Failure> {
        Self::parse(file, read_text(file, ringfence_input::file::MAX_DOCUMENT_BYTES)?)
    }

    pub(crate) fn parse(file: &Path, text: String) -> Result<Self, Failure> {
        let policies: Policies = parse_text(file, &text, json::from_slice)?;
        let put = OperationRequest::PutPolicies { expected: 0, policies: Box::new(policies.clone()) };
        RequestKind::Operation(Box::new(put)).check().map_err(|refusal| {
            let mut problem = Box::new(ringfence_messages::problem(refusal));
            problem.detail.extend(
                problem
                    .field
                    .as_ref()
                    .and_then(|field| line_of(&text, field))
                    .map(|line| format!(" ({}, line {line})", file.display())),
            );
            Error::Refused { problem, unanswered: None }
        })?;
        Ok(Self { policies, text })
    }

    /// Prints warnings about the rules.
    ///
    /// # Errors
    /// Fails if a rule is unreachable.
    pub(crate) fn review(&self, known: &Upstreams) -> Result<(), Failure> {
        self.warn(known);
        PolicyEvaluator(&self.policies).check_reachable(&Policies::default()).map_err(refused)
    }

    /// Names a rule by its index, its scope and its line.
    pub(super) fn name_of(&self, index: usize) -> String {
        let field = format!("rules[{index}]");
        let line = line_of(&self.text, &field).map(|line| format!(", line {line}")).unwrap_or_default();
        format!("{field} ({}{line})", self.policies.rules[index].scope)
    }

    fn warn(&self, known: &Upstreams) {
        for (index, rule) in self.policies.rules.iter().enumerate() {
            let name = rule.scope.resource().split('/').next().unwrap_or_default();
            let usual = Preset::ALL.into_iter().find(|preset| preset.default_name() == name);
            let is_meant = |(own, preset): &(&String, &Option<Preset>)| {
                own.trim_end_matches('s').eq_ignore_ascii_case(name.trim_end_matches('s'))
                    || preset.is_some_and(|it| it.name() == name || Some(it) == usual)
            };
            let warnings = match (known.get(name), known.iter().find(is_meant), usual) {
                (Some(preset), ..) => preset.map(|preset| preset.rule_warnings(rule)).unwrap_or_default(),
                (None, Some((own, _)), _) => {
                    vec![format!("no upstream is named `{name}`, but one is named `{}`", output::escape(own))]
                }
                (None, None, Some(preset)) => preset
                    .rule_warnings(rule)
                    .iter()
                    .map(|text| format!("if `{name}` has the preset `{preset}`, {text}"))
                    .collect(),
                (None, None, None) if rule.when.is_some() && rule.holds_writes() && !known.is_empty() => {
                    vec![format!(
                        "no upstream is named `{name}`, and a guarded service knows only `when: [delete]`, by an action of that name"
                    )]
                }
                (None, None, None) => Vec::new(),
            };
            let is_unstated = rule.when.is_some() && rule.approval.is_none() && !rule.holds_writes();
            let exemption = "it exempts these writes from later rules; add `deny: true` or `approval`";
            for warning in warnings.into_iter().chain(is_unstated.then(|| exemption.to_owned())) {
                output::note(&format!("warning: {}: {warning}", self.name_of(index)));
            }
        }
    }
}

/// Appends the rules that can apply there, and names those that an earlier rule shadows. Returns which it has added.
pub(crate) fn append_starter_rules(policies: &mut Policies, rules: Vec<PolicyRule>) -> Vec<bool> {
    let mut append = |rule: PolicyRule| {
        if policies.rules.contains(&rule) {
            return false;
        }
        let (index, scope) = (policies.rules.len(), rule.scope.clone());
        policies.rules.push(rule);
        let Some((_, earlier)) = PolicyEvaluator(policies).unreachable().pop().filter(|(at, _)| *at == index)
        else {
            return true;
        };

        policies.rules.pop();
        output::note(&format!(
            "warning: left out the starter rule for {scope}, because rules[{earlier}] ({}) comes first and matches all of \
             its requests; to use it, put it before that rule",
            policies.rules[earlier].scope
        ));
        false
    };
    rules.into_iter().map(&mut append).collect()
}

/// Adds the rules of a policy to the end of a file, unless it has them. The file keeps its comments.
pub(crate) fn add_rules(file: &Path, policy: &str) -> Result<(), Failure> {
    let (new, mut text) = (PolicyFile::parse(file, policy.to_owned())?.policies.rules, policy.to_owned());
    if file.metadata().is_ok_and(|found| found.len() > 0) {
        let PolicyFile { mut policies, text: old } = PolicyFile::read(file)?;
        let added = append_starter_rules(&mut policies, new);
        if !added.contains(&true) {
            return Ok(());
        }

        // A starter policy has one line for each rule.
        let (mut added, lines) =
            (added.into_iter(), policy.split_once("rules:\n").unwrap_or_default().1.lines());
        let kept = lines.filter(|line| !line.trim_start().starts_with('-') || added.next() == Some(true));
        text = format!("{}\n{}\n", old.trim_end(), Vec::from_iter(kept).join("\n"));
        if !PolicyFile::parse(file, text.clone()).is_ok_and(|merged| merged.policies == policies) {
            return Err(Failure::Usage(format!(
                "{} does not end with an indented list of `rules`; write the policy to a new file, and copy its rules",
                file.display()
            )));
        }
    }
    std::fs::write(file, text)
        .map_err(|error| Failure::local(&format!("failed to write {}", file.display()), error))?;
    output::note(&format!(
        "wrote {0}; review it, and install it with `ringfence policy put {0} --if-match VERSION` (0 at first)",
        file.display()
    ));
    Ok(())
}

pub(super) fn refused(refusal: Refusal) -> Failure {
    Failure::Call(Error::Refused {
        problem: Box::new(ringfence_messages::problem(refusal)),
        unanswered: None,
    })
}
