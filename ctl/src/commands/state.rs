//! The command `ctl state export`.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::path::PathBuf;

use pinfold_common::formats::export::PrivatePins;
use pinfold_common::formats::json::{PinSource, PinWriter};
use pinfold_common::formats::pin_object::PinObjectLine;
use pinfold_common::machine::partial_file::PartialFile;
use pinfold_proto::api;

use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum State {
    /// Write all pins as JSON, one per line, in the format that `consensus-svc state import` reads
    Export(StateExport),
}

#[derive(Clone, Debug, clap::Args)]
pub struct StateExport {
    /// Write to this file instead of standard output. The file appears only when the export is complete
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Wait until the contacted peer has the latest changes, so that the export includes them
    #[arg(long)]
    pub consistent: bool,
    /// Write private pins like public ones. Whoever imports this export makes them public
    #[arg(long)]
    pub without_privacy: bool,
}

/// Writes a snapshot of the pinset in the format of `consensus-svc state export`: one JSON object per line.
pub async fn export(client: &Client, arguments: StateExport) -> Outcome {
    let request =
        api::ExportRequest { consistent: arguments.consistent, accounts: false, name_keys: false, keeps_privacy: true };
    let stream = client.state().export(request).await?.into_inner();
    let private_pins = PrivatePins::new(arguments.without_privacy);
    let Some(path) = arguments.file else {
        let mut out = BufWriter::new(std::io::stdout().lock());
        return match write(stream, private_pins, &mut out, Path::new("standard output")).await {
            Err(Failure::Local { message, .. }) if message.contains("Broken pipe") => Ok(()),
            written => written,
        };
    };
    let failed = |error: std::io::Error| Failure::local(format!("writing {}", path.display()), error);
    let mut file = PartialFile::create(&path).map_err(failed)?;
    write(stream, private_pins, &mut file, &path).await?;
    file.finish().map_err(failed)
}

async fn write(
    mut stream: tonic::Streaming<api::ExportReply>,
    mut private_pins: PrivatePins,
    out: &mut impl Write,
    path: &Path,
) -> Outcome {
    let failed = |error: std::io::Error| Failure::local(format!("writing {}", path.display()), error);
    let mut written = 0;
    let mut total = 0;
    let mut index = 0;
    let mut objects = 0;
    let mut total_objects = 0;
    let mut lines = Vec::new();
    let mut writer = PinWriter::default();
    while let Some(reply) = stream.message().await? {
        (total, index, total_objects) = (reply.total, reply.index, reply.total_objects);
        for pin in reply.pins {
            writer.append(&mut lines, &private_pins.prepare(pin), PinSource::Export)?;
            written += 1;
        }
        for object in reply.objects {
            PinObjectLine::append(&mut lines, object)?;
            objects += 1;
        }
        out.write_all(&lines).map_err(failed)?;
        lines.clear();
    }
    out.flush().map_err(failed)?;
    if written != total {
        // Behind some proxies, an interrupted stream seems to end normally.
        return Err(Failure::local(
            "exporting",
            format!("received only {} of {}", output::number_text(written), output::count(total, "pin")),
        ));
    }
    output::note(format_args!("exported {} at log index {index}", output::count(written, "pin")));
    private_pins.note().iter().for_each(output::note);
    if total_objects > 0 && objects == 0 {
        let left_out = output::count(total_objects, "pin object");
        output::note(format_args!(
            "left out {left_out} of the Pinning Service API: only administrators can export them"
        ));
    } else if objects != total_objects {
        let received = output::number_text(objects);
        let total = output::count(total_objects, "pin object");
        return Err(Failure::local("exporting", format!("received only {received} of {total}")));
    } else if objects > 0 {
        output::note(format_args!("exported {} of the Pinning Service API", output::count(objects, "pin object")));
    }
    Ok(())
}
