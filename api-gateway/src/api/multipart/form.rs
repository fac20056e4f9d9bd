//! Reads the upload of a web form, in which the fields come before the files.

use axum::body::Body;
use bstr::{BString, ByteSlice as _};
use multer::Field;
use pinfold_common::query::Plus;
use pinfold_common::{Error, Result};
use tokio::sync::{mpsc, oneshot};

use super::{Parts, ReadError, attributes_of, check_count, conclude, file_name, next_data, send, send_file};
use crate::operations::add::Input;

/// Name of the checkbox that puts all files into a new folder.
const WRAP: &str = "wrap-with-directory";
const MAX_FIELDS: usize = 32;
const MAX_FIELD_BYTES: usize = 4096;

/// The part of an upload that arrives before the content of the first file.
#[derive(Debug, Default, PartialEq)]
pub struct Form {
    /// Names and values.
    fields: Vec<(String, String)>,
    /// Name of the first file, or of the top-level folder that contains it.
    pub first_name: String,
}

impl Form {
    /// Returns the value of a field, or an empty string if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.fields.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Whether to put all files into a new folder.
    pub fn is_wrapped(&self) -> bool {
        !self.get(WRAP).is_empty()
    }
}

/// Reads a form and sends its files to the importer. Sends the fields to `form`, or the reason why they cannot be read.
pub async fn feed_form(
    body: Body,
    boundary: String,
    inputs: mpsc::Sender<Result<Input>>,
    form: oneshot::Sender<Result<Form>>,
) {
    let mut body = body.into_data_stream();
    let read = read(&mut Parts::new(&mut body, boundary), &inputs, form).await;
    conclude(read, inputs).await;
}

async fn read(
    parts: &mut Parts<'_>,
    inputs: &mpsc::Sender<Result<Input>>,
    form: oneshot::Sender<Result<Form>>,
) -> Result<(), ReadError> {
    let (known, first) = match read_fields(parts).await {
        Ok(read) => read,
        Err(error) => {
            if let ReadError::Malformed(error) = &error {
                // Ignore the error: it means that the request has been cancelled.
                let _ = form.send(Err(error.clone()));
            }
            return Err(error);
        }
    };
    let is_wrapped = known.is_wrapped();
    let first_name = known.first_name.clone();
    let _ = form.send(Ok(known));
    let mut next = Some(first);
    let mut count = 0;
    while let Some(mut file) = next {
        count += 1;
        check_count(count)?;
        let path = path_of(&file)?;
        // Refuse several files without a common folder, because only the last one would be pinned.
        if !is_wrapped && top_of(&path) != first_name {
            return Err(Error::invalid("several files need a folder: tick the box that creates one").into());
        }
        // The script of the page sends times and empty folders in the same way as Kubo's clients.
        let attributes = attributes_of(file.name().unwrap_or_default())?;
        if file.content_type().is_some_and(|kind| kind.essence_str() == "application/x-directory") {
            while next_data(&mut file).await?.is_some() {}
            // The next part cannot be read while this one exists.
            drop(file);
            send(inputs, Input::Directory { path, attributes }).await?;
        } else {
            send_file(file, path, attributes, inputs).await?;
        }
        next = next_part(parts).await?;
    }
    Ok(())
}

/// Returns the next part. Skips file fields that the user has left empty: browsers send them as files without a name.
async fn next_part<'a>(parts: &mut Parts<'a>) -> Result<Option<Field<'a>>, ReadError> {
    while let Some(mut part) = parts.next().await? {
        if file_name(&part).is_none_or(|name| !name.is_empty()) {
            return Ok(Some(part));
        }
        while next_data(&mut part).await?.is_some() {}
    }
    Ok(None)
}

/// Reads the fields, and returns them with the first file.
async fn read_fields<'a>(parts: &mut Parts<'a>) -> Result<(Form, Field<'a>), ReadError> {
    let mut form = Form::default();
    while let Some(mut part) = next_part(parts).await? {
        if file_name(&part).is_some() {
            form.first_name = top_of(&path_of(&part)?);
            return Ok((form, part));
        }
        if form.fields.len() >= MAX_FIELDS {
            return Err(Error::invalid(format!("more than {MAX_FIELDS} fields")).into());
        }
        let name = part.name().unwrap_or_default().to_owned();
        let mut value = Vec::new();
        while let Some(data) = next_data(&mut part).await? {
            value.extend_from_slice(&data);
            if value.len() > MAX_FIELD_BYTES {
                return Err(Error::invalid(format!("a field has more than {MAX_FIELD_BYTES} bytes")).into());
            }
        }
        let value = String::from_utf8(value).map_err(|_| Error::invalid("a field is not in UTF-8"))?;
        form.fields.push((name, value));
    }
    Err(Error::invalid("no file was chosen").into())
}

/// Returns the path of a file. The path is escaped only if the browser runs the script of the page.
fn path_of(part: &Field<'_>) -> Result<BString> {
    super::path_of(part, Plus::IsPlus)
}

fn top_of(path: &[u8]) -> String {
    path.split_str("/").next().unwrap_or_default().to_str_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(body: &str) -> (Result<Form, String>, Vec<Result<Input, String>>) {
        let (sender, mut receiver) = mpsc::channel(100);
        let (form, known) = oneshot::channel();
        feed_form(Body::from(body.replace('\n', "\r\n")), "B".to_owned(), sender, form).await;
        let mut inputs = Vec::new();
        while let Some(input) = receiver.recv().await {
            inputs.push(input.map_err(|error| error.message));
        }
        (known.await.unwrap().map_err(|error| error.message), inputs)
    }

    fn field(name: &str, value: &str) -> String {
        format!("--B\nContent-Disposition: form-data; name=\"{name}\"\n\n{value}\n")
    }

    fn file(name: &str) -> String {
        format!("--B\nContent-Disposition: form-data; name=\"file\"; filename=\"{name}\"\n\nx\n")
    }

    #[tokio::test]
    async fn fields_arrive_before_the_files_and_names_keep_their_plus_signs() {
        let body = [&field("copies", "2"), &file("photos/a+b.jpg"), &file("photos/%C3%A9.jpg"), "--B--\n"].concat();
        let (form, inputs) = read_all(&body).await;
        let form = form.unwrap();
        assert_eq!((form.get("copies"), form.first_name.as_str(), form.is_wrapped()), ("2", "photos", false));
        let paths = inputs.into_iter().filter_map(|input| match input.unwrap() {
            Input::File { path, .. } => Some(path.to_string()),
            Input::Data(_) | Input::EndOfFile | Input::Directory { .. } | Input::Symlink { .. } => None,
        });
        assert_eq!(paths.collect::<Vec<_>>(), ["photos/a+b.jpg", "photos/\u{e9}.jpg"]);
    }

    #[tokio::test]
    async fn several_files_are_accepted_only_together_with_a_folder() {
        let files = [&file("a"), &file("b"), "--B--\n"].concat();
        let (_, inputs) = read_all(&files).await;
        assert!(inputs.last().unwrap().as_ref().is_err_and(|error| error.contains("need a folder")), "{inputs:?}");
        let (form, inputs) = read_all(&(field(WRAP, "true") + &files)).await;
        assert!(form.unwrap().is_wrapped() && inputs.iter().all(Result::is_ok));
    }

    /// The form has two file fields, one for files and one for a folder. Users usually fill in only one of them.
    #[tokio::test]
    async fn file_fields_that_were_left_empty_are_ignored() {
        let (form, inputs) = read_all(&[&file(""), &file("a"), &file(""), "--B--\n"].concat()).await;
        assert_eq!((form.unwrap().first_name.as_str(), inputs.len()), ("a", 3));
    }

    #[tokio::test]
    async fn a_form_without_a_file_is_refused_with_a_reason() {
        for body in [format!("{}--B--\n", field("copies", "2")), format!("{}--B--\n", file(""))] {
            assert_eq!(read_all(&body).await.0, Err("no file was chosen".to_owned()));
        }
        assert!(read_all(&format!("{}--B--\n", field("a", &"x".repeat(5000)))).await.0.is_err());
        assert!(read_all("nothing like it").await.0.is_err());
    }
}
