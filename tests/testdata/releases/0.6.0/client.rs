//! A program that uses the stable items that `pinfold-client` has got in 0.6.0.

use std::error::Error as StdError;
use std::fs;
use std::path::Path;

use pinfold_client::api::file_change::{Change, Remove};
use pinfold_client::upload::{Input, Selection, Upload};
use pinfold_client::{Cid, Client, Edit, Outcome, Privacy, Settings};

const TEXT: &str = "Hello, folder";

/// `host` is a peer without users, and `folder` is empty.
pub async fn run(host: &str, folder: &Path) -> Result<(), Box<dyn StdError + Send + Sync>> {
    let file = folder.join("hello.txt");
    fs::write(&file, TEXT)?;
    let mut client = Client::connect(Settings { hosts: vec![host.to_owned()], ..Settings::default() }).await?;

    client.require_privacy().await?;
    let pinned = Upload::of_path(&file)?.with_privacy(Privacy::Private).run(&mut client).await?.root;
    assert!(client.wait_for_privacy(&[pinned]).await?.working_peers.is_empty());
    assert!(Privacy::Private.is_private() && !Privacy::Public.is_private());

    let root = edit(&mut client, &file).await?;
    client.download(&root.into(), folder.join("copy")).await?;
    assert_eq!(fs::read_to_string(folder.join("copy/kept/moved.txt"))?, TEXT);
    assert_eq!(fs::read_dir(folder.join("copy"))?.count(), 1);

    assert!(!client.edit(Edit::of("open").creating_name().in_public()).await?.private);
    client.edit(Edit::of_own_tree().make_folder("own")).await?;
    Ok(())
}

/// Returns the folder after the edits.
async fn edit(client: &mut Client, file: &Path) -> Outcome<Cid> {
    assert!(client.edit(Edit::of("notes").creating_name()).await?.private);
    assert!(client.wait_for_privacy_of_name("notes").await?.working_peers.is_empty());
    let options = client.options_for_edit("notes").await?;
    let cid = Upload::new(vec![Input::path(file)?], &Selection::default(), options)?.run(client).await?.root;

    let optional = Remove { path: b"absent".to_vec(), may_be_missing: true, ..Remove::default() };
    let changes = Edit::of("notes")
        .expect("first.txt", None)
        .put(&cid, "first.txt")
        .copy("first.txt", "second.txt")
        .make_folder("kept")
        .rename("second.txt", "kept/moved.txt")
        .remove("first.txt")
        .with(Change::Remove(optional))
        .expect("kept/moved.txt", Some(&cid));
    let name = client.edit(changes).await?;
    Ok(Cid::try_from(name.versions[0].cid.as_slice()).expect("a CID"))
}
