//! Compiles the `.proto` files without `protoc`. The build fails if a service does not declare its audience, or a
//! public method does not declare a permission.

use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_types::FileDescriptorSet;
use protox::prost_reflect::{DescriptorPool, Kind, Value};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    println!("cargo:rerun-if-changed={}", root.join("pinfold").display());
    let mut files = Vec::new();
    collect_proto_files(&root.join("pinfold"), &mut files)?;
    files.sort();

    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(&files)?;
    let encoded = compiler.encode_file_descriptor_set();
    let audiences = audience_table(&compiler.descriptor_pool())?;
    let permissions = permission_table(&compiler.descriptor_pool())?;

    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), &encoded)?;
    std::fs::write(out.join("audiences.rs"), audiences)?;
    std::fs::write(out.join("permissions.rs"), permissions)?;
    std::fs::write(out.join("id_fields.rs"), id_fields(&compiler.descriptor_pool()))?;
    let set = FileDescriptorSet::decode(encoded.as_slice())?;
    tonic_prost_build::configure()
        .include_file("pinfold.rs")
        .bytes(".pinfold.connector.v1.Block.data")
        .bytes(".pinfold.connector.v1.BlockReply.data")
        .bytes(".pinfold.connector.v1.ForwardCall.data")
        .bytes(".pinfold.connector.v1.ForwardReply.data")
        .bytes(".pinfold.api.v1.AddRequest.data")
        .bytes(".pinfold.api.v1.ReadBlocksReply.data")
        .bytes(".pinfold.api.v1.RestoredBlock.data")
        .bytes(".pinfold.api.v1.UploadBlock.data")
        .bytes(".pinfold.api.v1.VersionBlock.data")
        .bytes(".pinfold.consensus.v1.AppendRequest.entries")
        .bytes(".pinfold.consensus.v1.ListReply.pins")
        .bytes(".pinfold.consensus.v1.SnapshotChunk.data")
        // Few log entries have these large fields, and many entries are in memory at once.
        .boxed(".pinfold.storage.v1.SetName.value")
        .boxed(".pinfold.storage.v1.Put.object")
        .boxed(".pinfold.storage.v1.Put.replaced")
        .boxed(".pinfold.storage.v1.Put.predecessor")
        .boxed(".pinfold.storage.v1.Put.ending")
        .boxed(".pinfold.storage.v1.Put.uses_link")
        .compile_fds(set)?;
    Ok(())
}

fn collect_proto_files(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_proto_files(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    Ok(())
}

/// The type in `ids.rs` for a `bytes` field with this name.
fn id_type(field: &str) -> Option<&'static str> {
    match field {
        "cid" | "cids" | "successor" | "replaced_cid" => Some("CidBytes"),
        "peer_id" | "allocations" | "leaving" | "root_holders" | "chosen_peers" | "exclude" => Some("PeerBytes"),
        _ => None,
    }
}

/// Generates the methods that borrow the CIDs and peer IDs of messages with their types.
fn id_fields(pool: &DescriptorPool) -> String {
    let mut source = String::new();
    for message in pool.all_messages().filter(|message| message.parent_message().is_none()) {
        let ["pinfold", module, "v1", name] = message.full_name().split('.').collect::<Vec<_>>()[..] else { continue };
        for field in message.fields().filter(|field| field.kind() == Kind::Bytes && !field.supports_presence()) {
            let Some(id) = id_type(field.name()) else { continue };
            let (result, borrow) = if field.is_list() { (format!("[{id}]"), "of_list") } else { (id.to_owned(), "of") };
            let field = field.name();
            let method = format!("pub fn {field}(&self) -> &{result} {{ {id}::{borrow}(&self.{field}) }}");
            source.push_str(&format!("impl crate::{module}::{name} {{ {method} }}\n"));
        }
    }
    source
}

/// Generates the Rust source of `PERMISSIONS`, sorted by path.
fn permission_table(pool: &DescriptorPool) -> Result<String, Box<dyn std::error::Error>> {
    let find = |name: &str| pool.get_extension_by_name(name).ok_or_else(|| format!("{name} is not defined"));
    let (audience, permission) = (find("pinfold.options.v1.audience")?, find("pinfold.options.v1.permission")?);
    let mut rows = Vec::new();
    for service in pool.services() {
        if !matches!(service.options().get_extension(&audience).as_ref(), Value::EnumNumber(PUBLIC)) {
            continue;
        }
        for method in service.methods() {
            let name = match method.options().get_extension(&permission).as_ref() {
                Value::EnumNumber(1) => "Read",
                Value::EnumNumber(2) => "Pin",
                Value::EnumNumber(3) => "Admin",
                _ => return Err(format!("{} declares no permission", method.full_name()).into()),
            };
            rows.push(format!("    (\"/{}/{}\", crate::Permission::{name}),\n", service.full_name(), method.name()));
        }
    }
    rows.sort();
    Ok(format!("&[\n{}]", rows.concat()))
}

/// The value of `AUDIENCE_PUBLIC`.
const PUBLIC: i32 = 5;

/// Generates the Rust source of `AUDIENCES`.
fn audience_table(pool: &DescriptorPool) -> Result<String, Box<dyn std::error::Error>> {
    let extension =
        pool.get_extension_by_name("pinfold.options.v1.audience").ok_or("the audience option is not defined")?;
    let mut table = String::from("&[\n");
    for service in pool.services() {
        let options = service.options();
        let audience = match options.get_extension(&extension).as_ref() {
            Value::EnumNumber(number) => *number,
            other => return Err(format!("{}: invalid audience {other:?}", service.full_name()).into()),
        };
        let name = match audience {
            1 => "Own",
            2 => "Member",
            3 => "Raft",
            4 => "Joining",
            PUBLIC => "Public",
            _ => return Err(format!("{} declares no audience", service.full_name()).into()),
        };
        table.push_str(&format!("    (\"{}\", crate::Audience::{name}),\n", service.full_name()));
    }
    table.push(']');
    Ok(table)
}
