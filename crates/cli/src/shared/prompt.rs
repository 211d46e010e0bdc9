//! Questions on a terminal, and secrets from standard input. Each function is cancel safe.
use super::{failure::Failure, output};
use ringfence_input::file::{MAX_CONFIG_BYTES, read_text};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::{self, IsTerminal, stdin};

/// Keeps a terminal from showing its input until it is dropped.
struct HiddenInput(Termios);

impl HiddenInput {
    fn begin() -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut hidden = before.clone();
        hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(stdin(), OptionalActions::Now, &hidden)?;
        Ok(Self(before))
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // Further pasted lines must not reach the shell.
        tcsetattr(stdin(), OptionalActions::Flush, &self.0).ok();
    }
}

/// Returns a line from a terminal, or all of any other input.
async fn read(question: &str) -> Result<String, Failure> {
    let ((sender, receiver), is_terminal) = (tokio::sync::oneshot::channel(), stdin().is_terminal());
    if is_terminal {
        ringfence_process::stderr::write(output::escape(question));
    }
    // The runtime would wait for a blocking task, and a read cannot be interrupted.
    std::thread::spawn(move || {
        let line = || stdin().lines().next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()));
        sender.send(if is_terminal { line() } else { read_text(stdin(), MAX_CONFIG_BYTES) })
    });
    receiver
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(|error| Failure::Usage(format!("failed to read standard input: {error}")))
}

/// Returns a secret without the white space around it.
pub(crate) async fn secret(name: &str) -> Result<String, Failure> {
    let hidden = stdin().is_terminal().then(HiddenInput::begin).transpose();
    let _hidden = hidden.map_err(|error| Failure::local("failed to hide the input", error))?;
    match read(&format!("{name}: ")).await?.trim() {
        "" => Err(Failure::Usage(
            "the secret is empty; type it at the prompt, or pipe it to standard input".to_owned(),
        )),
        text if text.contains(char::is_control) => Err(Failure::Usage(
            "the secret must be one line without control characters; pass only the token or password"
                .to_owned(),
        )),
        text => Ok(text.to_owned()),
    }
}

/// Asks a question. Without a terminal, the default applies.
pub(crate) async fn confirm(question: &str, default: bool) -> Result<bool, Failure> {
    let choices = if default { "Y/n" } else { "y/N" };
    while stdin().is_terminal() {
        match read(&format!("{question} [{choices}] ")).await?.trim().to_ascii_lowercase().as_str() {
            "" => break,
            "y" | "yes" => return Ok(true),
            "n" | "no" => return Ok(false),
            _ => {}
        }
    }
    Ok(default)
}
