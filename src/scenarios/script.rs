//! A file of scenarios: its steps with their expected output, and its text with the actual output.
use std::{
    fmt, fs, mem,
    path::{Path, PathBuf},
};

#[derive(Default)]
pub(super) struct Step {
    line: usize,
    /// The comments, blank lines and heading before the command.
    preceding: String,
    pub(super) command: String,
    pub(super) block: Vec<String>,
    expected: Vec<String>,
    /// `None` until the step has run.
    pub(super) actual: Option<Vec<String>>,
}

impl Step {
    pub(super) fn output(&self) -> &[String] {
        self.actual.as_ref().unwrap_or(&self.expected)
    }
}

pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
}

pub(super) struct Script {
    pub(super) path: PathBuf,
    /// The steps before the first heading, which run before each scenario.
    pub(super) setup: Vec<Step>,
    pub(super) scenarios: Vec<Scenario>,
}

fn prefixed(prefix: &str, lines: &[String]) -> String {
    lines.iter().flat_map(|line| [prefix, line, "\n"]).collect()
}

impl Script {
    pub(super) fn read(path: &Path) -> Self {
        let mut script = Self { path: path.to_owned(), setup: Vec::new(), scenarios: Vec::new() };
        let mut preceding = String::new();
        for (line, text) in (1..).zip(fs::read_to_string(path).unwrap().lines()) {
            let steps = script.scenarios.last_mut().map_or(&mut script.setup, |scenario| &mut scenario.steps);
            match (text.split_once(' ').unwrap_or((text, "")), steps.last_mut()) {
                ((">", rest), Some(step)) => step.expected.push(rest.to_owned()),
                (("|", rest), Some(step)) => step.block.push(rest.to_owned()),
                (("#", _) | ("", ""), _) => preceding.extend([text, "\n"]),
                (("==", name), _) => {
                    preceding.extend([text, "\n"]);
                    script.scenarios.push(Scenario { name: name.to_owned(), steps: Vec::new() });
                }
                _ => {
                    let (preceding, command) = (mem::take(&mut preceding), text.to_owned());
                    steps.push(Step { line, preceding, command, ..Step::default() });
                }
            }
        }
        script
    }

    /// Describes the first step of the setup, and of each scenario, whose output was not the expected one.
    pub(super) fn differences(&self) -> Vec<String> {
        let scenarios = self.scenarios.iter().map(|scenario| (scenario.name.as_str(), &scenario.steps));
        let describe = |(name, steps): (&str, &Vec<Step>)| {
            let step = steps.iter().find(|step| step.output() != step.expected)?;
            let (expected, actual) = (prefixed("- ", &step.expected), prefixed("+ ", step.output()));
            Some(format!(
                "{}:{}: {name}\n  {}\n{expected}{actual}",
                self.path.display(),
                step.line,
                step.command
            ))
        };
        [("setup", &self.setup)].into_iter().chain(scenarios).filter_map(describe).collect()
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in self.setup.iter().chain(self.scenarios.iter().flat_map(|scenario| &scenario.steps)) {
            let (block, output) = (prefixed("| ", &step.block), prefixed("> ", step.output()));
            write!(f, "{}{}\n{block}{output}", step.preceding, step.command)?;
        }
        Ok(())
    }
}
