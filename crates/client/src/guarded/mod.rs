//! The HTTP client for guarded services.
pub(crate) mod convert;
mod invocation;
mod json_rpc;
mod keys;
mod middleware;
mod retry;

use crate::{
    Error, LeaseView,
    reads::{Drafts, Rejection, RunReads, TaskReads},
    retry::Invocation,
};
use convert::describe;
pub(crate) use keys::WriteKeys;
use middleware::{Authorize, DeclareReads, DeclaredRead, Identify, WriteKey};
pub(crate) use middleware::{ToGateway, is_read};
use reqwest::{IntoUrl, Method, redirect};
use reqwest_middleware::{ClientWithMiddleware, Middleware, RequestBuilder};
use std::{fmt, sync::Arc};

/// An HTTP client for guarded services, for one task. [`RunLease::http`](crate::RunLease::http) returns it.
///
/// It gives each write the lease's latest grant and an idempotency key, and does not send it once the lease is lost. It
/// follows no redirect. If a guard finds the grant outdated, as after a change of policy, the lease is renewed at once and
/// the write is resent.
///
/// # Remembered reads
///
/// To edit what others also edit, read and write inside [`LeaseView::retry_on_conflict`].
///
/// Without that call, a write gets 412 if another writer has changed one of its rows since the run first read from that
/// service. Then read each of [`resources_to_read`] at its own URL, and decide again. Such a read counts only for the
/// retry, which has the same method and URL, until that succeeds. A PUT or PATCH with the rejected body passes only if it
/// changes no column that the other writer has changed. Otherwise it needs the new read's `ETag` in `If-Match`.
///
/// A write with its own `If-Match`, `If-None-Match` or read position is sent as it is. The run knows nothing of a read
/// result from another client or from before its start.
///
/// # Several tasks
///
/// One task's new read must not excuse another's stale write, so it counts only for the handle that got the 412. That is
/// why the methods take `&mut self`. Give each task, and each branch of a `join!`, a clone: it shares the connections and
/// the run's oldest read, but counts as someone else.
///
/// ```compile_fail,E0499
/// async fn edit(http: &mut ringfence_client::Http) {}
///
/// async fn example(mut http: ringfence_client::Http) {
///     tokio::join!(edit(&mut http), edit(&mut http));
/// }
/// ```
///
/// # Errors and retries
///
/// Pass a request's error to [`ErrorKind::of`](crate::ErrorKind::of). A write that fails with
/// [`ErrorKind::OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown), or gets a 5xx status, may have taken effect. An
/// equal request that follows it directly is its retry, and gets its key. So does each try of a
/// [middleware](Self::with), and a copy from [`RequestBuilder::try_clone`].
///
/// After another write, under another lease, or with another shard, region or host header, an equal request fails unsent
/// with `idempotency_key_missing`. Set `Idempotency-Key` to the key in that error to retry, or to a new value to write
/// again. A request with another tenant header, such as `X-Tenant`, is a new write. To compare requests without their own
/// key, a streamed body is read into memory. JSON-RPC calls are compared without their `id` and `_meta`.
///
/// # Cancel safety
///
/// If the future of a write is dropped, the write may still take effect. It keeps its key for a retry.
pub struct Http {
    client: reqwest::Client,
    middleware: Vec<Arc<dyn Middleware>>,
    declare_reads: Option<Arc<dyn Middleware>>,
    /// `None` in a job, whose writes go through its steps.
    lease: Option<LeaseView>,
    reads: TaskReads,
    keys: WriteKeys,
    /// Set in the client that the function of `retry_on_conflict` gets.
    invocation: Option<Invocation>,
}

impl Http {
    pub(crate) fn new(
        builder: reqwest::ClientBuilder,
        lease: Option<LeaseView>,
        run: &RunReads,
        keys: WriteKeys,
    ) -> Result<Self, Error> {
        let client = builder.redirect(redirect::Policy::none()).build();
        let client = client.map_err(|error| Error::Invalid(describe(&error)))?;
        Ok(Self {
            client,
            middleware: Vec::new(),
            declare_reads: None,
            lease,
            keys,
            reads: run.new_task(),
            invocation: None,
        })
    }

    /// Returns the client of an invocation. `drafts` is `None` if its step has declared that it uses none.
    pub(crate) fn for_invocation(&self, invocation: &Invocation, drafts: Option<Drafts>) -> Self {
        Self {
            reads: self.reads.for_invocation(drafts),
            invocation: Some(invocation.clone()),
            ..self.clone()
        }
    }

    /// Adds a middleware, such as that of `reqwest-retry`.
    ///
    /// Every try that it makes has the same idempotency key, and the grant that is then the latest.
    #[must_use]
    pub fn with(mut self, middleware: impl Middleware) -> Self {
        self.middleware.push(Arc::new(middleware));
        self
    }

    /// Makes each later request for which `is_read` returns true a [read](Self::read), such as a GraphQL query.
    ///
    /// It must return false for a request that it cannot classify. In a job, pass a write to `write.send` as usual.
    ///
    /// ```
    /// # fn example(http: &mut ringfence_client::Http) {
    /// http.read_if(|request| request.url().path() == "/search");
    /// # }
    /// ```
    pub fn read_if(
        &mut self,
        is_read: impl Fn(&reqwest::Request) -> bool + Send + Sync + 'static,
    ) -> &mut Self {
        self.declare_reads = Some(Arc::new(DeclareReads(is_read)));
        self
    }

    /// Starts a request. Every method except GET, HEAD and OPTIONS counts as a write.
    pub fn request(&mut self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        let mut stack = Vec::from_iter(self.declare_reads.clone());
        stack.push(Arc::new(Identify {
            keys: self.keys.clone(),
            lease: self.lease.clone(),
            invocation: self.invocation.clone(),
        }));
        stack.extend(self.middleware.iter().cloned());
        stack.push(Arc::new(Authorize { lease: self.lease.clone(), reads: self.reads.clone() }));

        let client = ClientWithMiddleware::new(self.client.clone(), stack);
        client.request(method, url).with_extension(WriteKey::default())
    }

    /// Starts a request that changes nothing despite its method, such as a search by POST.
    ///
    /// Like a GET, it has neither a grant nor a key. The service must declare its route as `unguarded`, or its
    /// operation as a read.
    pub fn read(&mut self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        self.request(method, url).with_extension(DeclaredRead)
    }

    /// Starts a GET request.
    pub fn get(&mut self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::GET, url)
    }

    /// Starts a POST request.
    pub fn post(&mut self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::POST, url)
    }

    /// Starts a PUT request.
    pub fn put(&mut self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::PUT, url)
    }

    /// Starts a PATCH request.
    pub fn patch(&mut self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::PATCH, url)
    }

    /// Starts a DELETE request.
    pub fn delete(&mut self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::DELETE, url)
    }

    pub(crate) const fn inner(&self) -> &reqwest::Client {
        &self.client
    }

    pub(crate) const fn reads(&self) -> &TaskReads {
        &self.reads
    }
}

impl Clone for Http {
    /// Returns a handle for another task. See [Several tasks](Http#several-tasks).
    ///
    /// Inside [`LeaseView::retry_on_conflict`], a clone belongs to the same call of the function.
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            middleware: self.middleware.clone(),
            declare_reads: self.declare_reads.clone(),
            lease: self.lease.clone(),
            reads: if self.invocation.is_some() { self.reads.clone() } else { self.reads.run().new_task() },
            keys: self.keys.clone(),
            invocation: self.invocation.clone(),
        }
    }
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").field("lease", &self.lease.as_ref().map(LeaseView::id)).finish_non_exhaustive()
    }
}

/// Returns the IDs of the resources that a guard's 412 or 428 names, such as `shop/products/7`.
///
/// Read each at its own URL with the same [`Http`], and then decide again. The list is empty for any other response.
///
/// ```no_run
/// # use ringfence_client::{Http, reqwest::Response, resources_to_read};
/// # async fn example(mut http: Http, response: Response) -> anyhow::Result<()> {
/// for resource in resources_to_read(&response) {
///     let url = resource.replace("shop/", "https://shop.example/");
///     println!("it is now {}", http.get(url).send().await?.text().await?);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use]
pub fn resources_to_read(response: &reqwest::Response) -> &[String] {
    response.extensions().get::<Rejection>().map(|it| it.resources.as_slice()).unwrap_or_default()
}
