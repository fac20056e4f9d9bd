//! A folder in which one sector cannot be read.

use std::ops::Range;
use std::sync::Arc;

use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetRange, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use crate::Target;

#[derive(Debug)]
struct BadDisk {
    disk: Arc<dyn ObjectStore>,
    file: Path,
    sector: Range<u64>,
}

/// The same target, but reading these bytes of this file fails.
pub fn with_bad_sector(target: &Target, file: &std::path::Path, sector: Range<u64>) -> Target {
    let file = Path::from(file.strip_prefix(target.to_string()).unwrap().to_str().unwrap());
    let mut faulty = target.clone();
    faulty.store = Arc::new(BadDisk { disk: target.store.clone(), file, sector });
    faulty
}

impl std::fmt::Display for BadDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.disk.fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for BadDisk {
    async fn get_opts(&self, file: &Path, options: GetOptions) -> Result<GetResult> {
        let is_hit = match &options.range {
            Some(GetRange::Bounded(range)) => range.start < self.sector.end && self.sector.start < range.end,
            Some(_) | None => true,
        };
        if *file == self.file && is_hit {
            return Err(object_store::Error::Generic { store: "disk", source: "Input/output error".into() });
        }
        self.disk.get_opts(file, options).await
    }

    async fn put_opts(&self, file: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.disk.put_opts(file, payload, options).await
    }

    async fn put_multipart_opts(&self, file: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.disk.put_multipart_opts(file, options).await
    }

    fn delete_stream(&self, files: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.disk.delete_stream(files)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.disk.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.disk.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.disk.copy_opts(from, to, options).await
    }
}
