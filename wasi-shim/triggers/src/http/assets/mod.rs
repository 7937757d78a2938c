//! Serves the static files of a container's image, without a guest.
//!
//! An index in memory maps paths to the hashes of files, which are their ETags and their names on disk. So a request for a small
//! file that was served before, or for no file at all, makes no system call.
//!
//! Not here: which files of an image are public (the runtime).

mod contents; // Reads, compresses and caches files.
mod file_type; // Media types and fingerprints.
mod preconditions; // Conditional requests, ranges and encodings.
mod site; // Finds the file for a request.

use std::{fs, io, sync::Arc};

use bytes::Bytes;
use contents::Contents;
use file_type::FileType;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use naru_records::accepts_gzip;
use naru_wasm_engine::{AssetSource, ContainerContext, HeldMemory, HttpBody};
use naru_wasm_settings::{ASSET_INDEX, AssetFile, AssetSettings};
use preconditions::{Selection, etag};
pub use site::Resolution;
use site::Site;

use super::exchange::full;

/// The memory of the index, as a multiple of its size on disk.
const INDEX_WEIGHT: u64 = 2;

pub struct Assets {
    site: Site,
    contents: Arc<Contents>,
    has_handler: bool,
    is_handler_first: bool,
    _index_memory: HeldMemory,
}

impl Assets {
    /// Reads the index, and offers the files to the container's guests. `None` if it has no static files. Blocks.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn open(context: &Arc<ContainerContext>, has_handler: bool) -> Result<Option<Arc<Self>>, String> {
        let Some(settings) = &context.settings.assets else { return Ok(None) };
        let assets = Self::read(context, settings, has_handler);
        let assets =
            Arc::new(assets.map_err(|error| format!("cannot load the image's static files: {error}"))?);
        context.assets.get_or_init(|| Arc::<Self>::downgrade(&assets));
        Ok(Some(assets))
    }

    fn read(
        context: &Arc<ContainerContext>,
        settings: &AssetSettings,
        has_handler: bool,
    ) -> io::Result<Self> {
        let path = settings.dir.join(ASSET_INDEX);
        let bytes = path.metadata()?.len() * INDEX_WEIGHT;
        let memory = context.memory.hold(bytes).ok_or_else(|| {
            io::Error::other(format!(
                "their names need {bytes} bytes of memory; raise the container's memory limit"
            ))
        })?;
        Ok(Self {
            site: Site {
                index: serde_json::from_slice(&fs::read(path)?)?,
                fallback: settings.fallback,
                base: settings.base.clone(),
            },
            contents: Arc::new(Contents::new(context.clone(), fs::File::open(&settings.dir)?)),
            has_handler,
            is_handler_first: settings.is_handler_first,
            _index_memory: memory,
        })
    }

    /// Resolves a client's request. `None` if it is for the container's component.
    pub fn resolve<B>(&self, request: &Request<B>) -> Option<Resolution> {
        let (method, uri, headers) = (request.method(), request.uri(), request.headers());
        match (self.has_handler, self.is_handler_first) {
            (false, _) => Some(self.site.resolve(method, uri, headers)),
            (true, false) => self.site.resolve_before_handler(method, uri, headers),
            (true, true) => None,
        }
    }

    pub async fn respond(
        &self,
        resolution: Resolution,
        request: &Parts,
        may_compress: bool,
    ) -> Response<HttpBody> {
        let mut response = match resolution {
            Resolution::File(file, file_type) => {
                self.respond_with(file, file_type, request, may_compress).await
            }
            Resolution::NotFoundPage(file) => {
                let response = self.whole(file, false, request).await;
                described(with_status(response, StatusCode::NOT_FOUND), FileType::HTML)
            }
            Resolution::Redirect(location) => {
                let mut response = with_status(Response::default(), StatusCode::TEMPORARY_REDIRECT);
                response.headers_mut().insert(header::LOCATION, location);
                response
            }
            Resolution::NotFound => plain(StatusCode::NOT_FOUND),
            Resolution::MethodNotAllowed => {
                let mut response = plain(StatusCode::METHOD_NOT_ALLOWED);
                response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
                response
            }
        };
        if request.method == Method::HEAD {
            *response.body_mut() = HttpBody::default();
        }
        response
    }

    async fn respond_with(
        &self,
        file: AssetFile,
        file_type: FileType,
        request: &Parts,
        may_compress: bool,
    ) -> Response<HttpBody> {
        let varies = may_compress && file_type.is_compressible();
        let allows_gzip = varies && accepts_gzip(&request.headers);
        let mut response = match preconditions::select(&request.method, &request.headers, &file, allows_gzip)
        {
            Selection::PreconditionFailed => return plain(StatusCode::PRECONDITION_FAILED),
            Selection::RangeNotSatisfiable => {
                let mut response = plain(StatusCode::RANGE_NOT_SATISFIABLE);
                response.headers_mut().insert(header::CONTENT_RANGE, ascii(format!("bytes */{}", file.size)));
                return response;
            }
            Selection::NotModified { is_gzip } => {
                let mut response = with_status(Response::default(), StatusCode::NOT_MODIFIED);
                response.headers_mut().insert(header::ETAG, etag(&file, is_gzip));
                response.headers_mut().insert(header::CACHE_CONTROL, file_type.cache_control());
                response
            }
            Selection::Range(range) => {
                let (tag, length) = (etag(&file, false), range.end - range.start);
                let content_range = ascii(format!("bytes {}-{}/{}", range.start, range.end - 1, file.size));
                let mut response = sized(self.contents.body(file, range).await, length);
                response.headers_mut().insert(header::CONTENT_RANGE, content_range);
                response.headers_mut().insert(header::ETAG, tag);
                described(with_status(response, StatusCode::PARTIAL_CONTENT), file_type)
            }
            Selection::Whole => {
                let mut response = self.whole(file.clone(), allows_gzip, request).await;
                let headers = response.headers_mut();
                let tag = etag(&file, headers.contains_key(header::CONTENT_ENCODING));
                headers.insert(header::ETAG, tag);
                headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
                described(response, file_type)
            }
        };
        if varies {
            response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        }
        response
    }

    /// A response with all of a file, its length and its encoding.
    async fn whole(&self, file: AssetFile, allows_gzip: bool, request: &Parts) -> Response<HttpBody> {
        if allows_gzip && let Some(compressed) = self.contents.compressed(&file).await {
            let length = compressed.len() as u64;
            let mut response = sized(full(compressed), length);
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            return response;
        }
        let size = file.size;
        if request.method == Method::HEAD {
            return sized(HttpBody::default(), size);
        }
        sized(self.contents.body(file, 0..size).await, size)
    }
}

#[async_trait::async_trait]
impl AssetSource for Assets {
    async fn fetch(self: Arc<Self>, request: Parts) -> Response<HttpBody> {
        let resolution = self.site.resolve(&request.method, &request.uri, &request.headers);
        // A guest that forwards a browser's headers may still want to read the body.
        self.respond(resolution, &request, false).await
    }
}

fn sized(body: HttpBody, length: u64) -> Response<HttpBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    response
}

fn with_status(mut response: Response<HttpBody>, status: StatusCode) -> Response<HttpBody> {
    *response.status_mut() = status;
    response
}

fn described(mut response: Response<HttpBody>, file_type: FileType) -> Response<HttpBody> {
    response.headers_mut().insert(header::CONTENT_TYPE, file_type.content_type());
    response.headers_mut().insert(header::CACHE_CONTROL, file_type.cache_control());
    response
}

/// A response whose body is the reason phrase of its status.
fn plain(status: StatusCode) -> Response<HttpBody> {
    let text = status.canonical_reason().unwrap_or_default();
    let response = sized(full(Bytes::from_static(text.as_bytes())), text.len() as u64);
    described(with_status(response, status), FileType::TEXT)
}

fn ascii(text: String) -> HeaderValue {
    text.try_into().expect("it has only letters, digits and punctuation")
}
