//! Buckets of S3, Google Cloud Storage and Azure as stores for backups, by the crate `object_store`.
use bytes::Bytes;
use corduroy_log::backup::{Store, StoreError};
use futures::future::BoxFuture;
use object_store::{
    ClientConfigKey, Error, ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig, aws::AmazonS3Builder,
    azure::MicrosoftAzureBuilder, gcp::GoogleCloudStorageBuilder, path::Path,
};
use std::{env, fmt, sync::Arc};

/// Time limit of a request. A chunk of 10 MB must get through a slow link.
const REQUEST_TIMEOUT: &str = "2m";
/// The log repeats requests by itself, and meanwhile shows their errors.
const RETRIES: usize = 1;

/// The objects below a prefix in a bucket.
#[derive(Debug)]
struct Bucket {
    url: String,
    objects: Box<dyn ObjectStore>,
    prefix: Path,
}

/// Opens the bucket of a URL, with the credentials in the provider's environment variables. Sends no request.
pub(crate) fn open(url: &str) -> Result<Arc<dyn Store>, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || url.contains(['@', '?', '#']) {
        return Err("expected a URL such as s3://BUCKET/PREFIX, without credentials or parameters".into());
    }

    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    let objects = connect(scheme, &format!("{scheme}://{bucket}"))?.map_err(|error| describe(&error))?;
    Ok(Arc::new(Bucket { url: url.trim_end_matches('/').into(), objects, prefix }))
}

fn connect(scheme: &str, bucket: &str) -> Result<Result<Box<dyn ObjectStore>, Error>, String> {
    #[expect(deprecated, reason = "builds with only a C compiler; lacks post-quantum key exchange")]
    let provider = rustls::crypto::ring::default_provider();
    // This fails only if the program has chosen a provider already.
    provider.install_default().ok();

    let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };

    macro_rules! build {
        ($builder:ty, $key:path, $timeout_variable:literal) => {{
            let timeout = env::var($timeout_variable).unwrap_or_else(|_| REQUEST_TIMEOUT.into());
            let builder = <$builder>::from_env().with_config($key(ClientConfigKey::Timeout), timeout);
            builder.with_url(bucket).with_retry(retry).build().map(|store| Box::new(store) as Box<dyn ObjectStore>)
        }};
    }

    match scheme {
        "s3" => check_endpoint()
            .map(|()| build!(AmazonS3Builder, object_store::aws::AmazonS3ConfigKey::Client, "AWS_TIMEOUT")),
        "gs" => Ok(build!(GoogleCloudStorageBuilder, object_store::gcp::GoogleConfigKey::Client, "GOOGLE_TIMEOUT")),
        "az" => Ok(build!(MicrosoftAzureBuilder, object_store::azure::AzureConfigKey::Client, "AZURE_TIMEOUT")),
        _ => Err(format!("unknown scheme {scheme:?}: expected s3://, gs://, az://, or the path of a directory")),
    }
}

/// Refuses an endpoint for which each request would fail with an error that names no cause.
fn check_endpoint() -> Result<(), String> {
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        let Ok(endpoint) = env::var(name) else { continue };
        match endpoint.parse::<http::Uri>().ok().as_ref().and_then(http::Uri::scheme_str) {
            Some("https") => {}
            Some("http") if env::var_os("AWS_ALLOW_HTTP").is_some() => {}
            Some("http") => return Err(format!("{name} is not encrypted: set AWS_ALLOW_HTTP=true to allow that")),
            _ => return Err(format!("invalid {name} {endpoint:?}: expected a URL such as https://s3.example.com")),
        }
    }
    Ok(())
}

impl Bucket {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }
}

impl Store for Bucket {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.objects
                .put_opts(&self.path(name), content.into(), PutMode::Create.into())
                .await
                .map(drop)
                .map_err(classify)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            match self.objects.get(&self.path(name)).await {
                Err(Error::NotFound { .. }) => Ok(None),
                found => found.map_err(classify)?.bytes().await.map(Some).map_err(classify),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<String>, StoreError>> {
        Box::pin(async move {
            let listed = self.objects.list_with_delimiter(Some(&self.path(folder))).await.map_err(classify)?;
            let paths = listed.objects.into_iter().map(|object| object.location).chain(listed.common_prefixes);
            Ok(paths.filter_map(|path| path.filename().map(String::from)).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            match self.objects.delete(&self.path(name)).await {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(classify),
            }
        })
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

fn classify(error: Error) -> StoreError {
    let text = describe(&error);
    match error {
        Error::AlreadyExists { .. } | Error::Precondition { .. } => StoreError::AlreadyExists,
        // The crate has no type for the status of a failed list. Waiting does not help against these.
        Error::Generic { .. } if !["403 Forbidden", "404 Not Found"].iter().any(|status| text.contains(status)) => {
            StoreError::Unavailable(text)
        }
        _ => StoreError::Refused(text),
    }
}

/// The innermost cause, which has the server's answer or the error of the connection. The outer ones repeat the URL.
fn describe(error: &Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let text = causes.last().map(ToString::to_string).unwrap_or_default();

    // S3 answers with XML, whose other elements only identify the request.
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    match (text.split_once("<?xml"), element("Code"), element("Message")) {
        (Some((status, _)), Some(code), Some(message)) => format!("{status}{message} ({code})"),
        _ => text.split_whitespace().collect::<Vec<_>>().join(" "),
    }
}
