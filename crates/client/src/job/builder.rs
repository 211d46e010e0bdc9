//! A builder for a job whose scopes are given as text.
use crate::{
    Client, Error, WriteSet,
    clock::millis,
    write_set::{parse, parse_scope},
};
use futures_util::future::BoxFuture;
use ringfence_protocol::{RunId, api::CreateAssignment};
use std::time::Duration;

impl Client {
    /// Prepares a job. Await the builder to reserve its write set, and pass the ID to a worker.
    ///
    /// The name identifies the job, so assigning it again returns the same ID. The ID is not a credential.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: ringfence_client::Client) -> Result<(), ringfence_client::Error> {
    /// let id = client.new_job("spring-sale-7", "shop/products/7").wait(Duration::from_hours(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn new_job(&self, name: &str, write_set: impl Into<WriteSet>) -> JobBuilder {
        JobBuilder {
            client: self.clone(),
            name: name.to_owned(),
            write_set: write_set.into(),
            workers: Vec::new(),
            allow: None,
            wait: None,
            expires_in: None,
            lifetime: None,
            max_attempts: None,
        }
    }
}

/// A job that is assigned when it is awaited. [`Client::new_job`] returns it.
///
/// See [`Client::assign_job`] for its errors and cancel safety.
#[derive(Debug)]
#[must_use = "the job is not assigned until it is awaited"]
pub struct JobBuilder {
    client: Client,
    name: String,
    write_set: WriteSet,
    workers: Vec<String>,
    allow: Option<Vec<String>>,
    wait: Option<Duration>,
    expires_in: Option<Duration>,
    lifetime: Option<Duration>,
    max_attempts: Option<u32>,
}

impl JobBuilder {
    /// Sets how long to wait for the write set, up to 30 days. Default: no wait.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Sets how long the job waits for a worker, also after one has failed, from a second to an hour. Default: 10 minutes.
    pub const fn expires_in(mut self, expires_in: Duration) -> Self {
        self.expires_in = Some(expires_in);
        self
    }

    /// Confines each worker's run to these scopes, so that it can lease no others. Default: any.
    pub fn allow<S: Into<String>>(mut self, scopes: impl IntoIterator<Item = S>) -> Self {
        self.allow.get_or_insert_default().extend(scopes.into_iter().map(Into::into));
        self
    }

    /// Sets the time for all of the job's attempts, counted from its reservation. Default: a day.
    ///
    /// [`Api::extend_run`](crate::Api::extend_run) extends it.
    pub const fn lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    /// Stops the job after this number of attempts in a row without progress, from 1 to 100. Default: unlimited.
    ///
    /// Taking or assigning it then fails with [`JobPaused`](crate::ErrorKind::JobPaused), until [`Client::continue_job`].
    pub const fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.max_attempts = Some(max_attempts);
        self
    }

    /// Lets the worker or orchestrator tokens of this name take the job, besides those that have the name of the
    /// caller's token. A final `*` matches any rest.
    pub fn worker(mut self, name: impl Into<String>) -> Self {
        self.workers.push(name.into());
        self
    }

    /// Assigns the job and takes it in this process, with one request unless it must wait. See [`Client::work_on`].
    ///
    /// ```no_run
    /// # use ringfence_client::{Client, reqwest};
    /// # async fn example(client: Client) -> anyhow::Result<()> {
    /// let worker = client.new_job("ship-7", "orders/7").work(reqwest::Client::builder());
    /// worker.with(async |_job| anyhow::Ok(())).await
    /// # }
    /// ```
    #[cfg(feature = "reqwest")]
    pub fn work(self, http: reqwest::ClientBuilder) -> super::worker::WorkerBuilder {
        let client = self.client.clone();
        let source = self.into_request().map(|request| crate::hold::JobSource::New(Box::new(request)));
        super::worker::WorkerBuilder::new(client, source, http)
    }

    async fn assign(self) -> Result<RunId, Error> {
        let client = self.client.clone();
        Ok(client.assign_job(&self.into_request()?).await?.body.id)
    }

    fn into_request(self) -> Result<CreateAssignment, Error> {
        let (write_set, pool) = self.write_set.entries()?;
        let mut request = CreateAssignment::new(parse("job name", &self.name)?, write_set);
        (request.pool, request.workers) = (pool, self.workers);
        request.pool_count = self.write_set.pool_count();
        (request.wait_ms, request.lifetime_ms) = (self.wait.map(millis), self.lifetime.map(millis));
        request.expires_in_ms = self.expires_in.map(millis);
        request.max_attempts = self.max_attempts;
        if let Some(scopes) = &self.allow {
            request.allow = Some(scopes.iter().map(|scope| parse_scope(scope)).collect::<Result<_, _>>()?);
        }
        Ok(request)
    }
}

impl IntoFuture for JobBuilder {
    type Output = Result<RunId, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.assign())
    }
}
