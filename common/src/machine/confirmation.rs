//! Asks for confirmation before a command replaces or deletes data, with the same prompts as IPFS Cluster.

use std::io::{BufRead, Read as _, Write as _};

use crate::{Error, Result};

/// Whether to ask for confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    Ask,
    /// `--force`
    Forced,
}

impl Confirm {
    pub fn of(force: bool) -> Confirm {
        if force { Confirm::Forced } else { Confirm::Ask }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Yes,
    No,
}

const TRIES: u32 = 3;
const MAX_ANSWER_BYTES: u64 = 1024;

/// Asks a yes-or-no question. An empty line means no. Fails if there is no valid answer, so that a script does not
/// mistake an unanswered question for success.
pub fn confirm(confirm: Confirm, question: &str, answers: &mut dyn BufRead) -> Result<Answer> {
    if confirm == Confirm::Forced {
        return Ok(Answer::Yes);
    }
    let failed = |error: std::io::Error| Error::internal(format!("ask for confirmation: {error}"));
    for _ in 0..TRIES {
        // Ask on standard output, as IPFS Cluster does.
        let mut out = std::io::stdout().lock();
        write!(out, "{question}").and_then(|()| out.flush()).map_err(failed)?;
        let mut line = Vec::new();
        let length = (&mut *answers).take(MAX_ANSWER_BYTES).read_until(b'\n', &mut line).map_err(failed)?;
        if length == 0 {
            writeln!(out).map_err(failed)?;
            return Err(unconfirmed("cannot read an answer from standard input"));
        }
        match line.trim_ascii() {
            b"y" | b"Y" => return Ok(Answer::Yes),
            b"n" | b"N" | b"" => {
                eprintln!("nothing was changed");
                return Ok(Answer::No);
            }
            _ => writeln!(out, "Please press either 'y' or 'n'").map_err(failed)?,
        }
    }
    Err(unconfirmed("the answer was neither y nor n"))
}

fn unconfirmed(why: &str) -> Error {
    Error::rejected(format!("nothing was changed: {why}; to confirm in advance, use --force"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(answers: &[u8]) -> Result<Answer> {
        confirm(Confirm::Ask, "?", &mut &*answers)
    }

    #[test]
    fn only_y_confirms() {
        assert_eq!([ask(b"y\n"), ask(b"Y"), ask(b"what\ny\n")], [const { Ok(Answer::Yes) }; 3]);
        assert_eq!([ask(b"n\n"), ask(b"\ny\n")], [const { Ok(Answer::No) }; 2]);
        assert_eq!(confirm(Confirm::Forced, "?", &mut &b"n"[..]), Ok(Answer::Yes));
    }

    #[test]
    fn a_question_without_a_valid_answer_is_an_error() {
        let endless = "{".repeat(10_000);
        for answers in [&b""[..], b"a\nb\nc\ny\n", b"what", b"\xff\n\xff\n\xff\n", endless.as_bytes()] {
            let error = ask(answers).unwrap_err();
            assert!(error.message.contains("nothing was changed") && error.message.contains("--force"), "{error}");
        }
    }
}
