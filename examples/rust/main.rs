//! Uploads a folder, and waits until two peers have a complete copy: `cargo run -- <folder>`

use std::process::ExitCode;

use pinfold_client::upload::Upload;
use pinfold_client::{Client, Settings};

#[tokio::main]
async fn main() -> ExitCode {
    match pin_folder().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn pin_folder() -> Result<(), Box<dyn std::error::Error>> {
    let folder = std::env::args().nth(1).ok_or("usage: pin-folder <folder>")?;
    let mut client = Client::connect(Settings::from_environment()?).await?;

    // The upload sends only what the cluster lacks, and continues after an outage.
    let added = Upload::of_path(&folder)?.with_copies(2).run(&mut client).await?;
    println!("added {}", added.root);

    client.wait_for_copies(&added.root, 2).await?;
    println!("all copies are complete");
    Ok(())
}
