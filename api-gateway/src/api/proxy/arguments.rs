//! Reads the arguments in the body of a call. Kubo's command line puts the first line of its standard input into the URL,
//! and sends the other lines as a file.

use axum::body::Body;
use http_body::Body as _;
use pinfold_common::{Error, Result, text};

use super::Call;
use super::calls::Command;
use super::upload::Files;
use crate::api::multipart;

/// Maximum number of arguments in one call.
const MAX_ARGUMENTS: usize = 50_000;
/// Maximum size of the arguments in the body.
const MAX_BODY_BYTES: usize = 4 * 1024 * 1024;

impl Call<'_> {
    /// Appends the lines of the body to the arguments, if the call takes them. Returns the body if it does not.
    pub(super) async fn take_arguments(&mut self, command: Command, body: Body) -> Result<Body> {
        let takes_more = command.takes_list() || (self.arguments.is_empty() && !command.is_upload());
        if !takes_more || body.is_end_stream() || multipart::boundary(&self.parts.headers).is_err() {
            return Ok(body);
        }
        let files = Files::read(&self.parts.headers, body, self.operations.upload_budget())?;
        let content = files.first_content(MAX_BODY_BYTES).await?.ok_or_else(too_many)?;
        let lines =
            text::decode(&content).map_err(|error| Error::invalid(format!("arguments in the body: {error}")))?;
        for line in lines.lines().filter(|line| !line.is_empty()) {
            if self.arguments.len() >= MAX_ARGUMENTS {
                return Err(too_many());
            }
            self.arguments.push(line.to_owned());
        }
        Ok(Body::empty())
    }
}

fn too_many() -> Error {
    Error::invalid(format!(
        "nothing was done, because a call takes at most {MAX_ARGUMENTS} arguments, and {MAX_BODY_BYTES} bytes of them \
         in its body; split the list into several calls"
    ))
}
