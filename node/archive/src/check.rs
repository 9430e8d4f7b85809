//! Tries each kind of request that members make, in a temporary directory of the archive. (`quoratectl archive check`)

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_member::archive::{Action, Reply, timeout_for};
use tokio::time::{sleep, timeout};

use crate::bucket::{Bucket, OpenError, Storage};
use crate::credentials::Access;
use crate::encryption::{Keys, Recipients};
use crate::fault::{COLD_STORAGE, Fault, REGION_CODES};
use crate::location::{Location, Place};
use crate::threads::Threads;

/// The pauses before the retries. Some providers accept only one write per second to an object.
const BACKOFF: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(1)];
/// The size of a merged segment.
const LARGE_BYTES: usize = 16 << 20;
const SMALL_BYTES: usize = 100;

/// A test of an archive's settings. It does not touch the objects of any timeline.
#[derive(Debug)]
pub struct Check {
    bucket: Bucket,
    /// The full name of the temporary directory.
    directory: String,
    /// The directories that the check creates in a file system, innermost first.
    created: Vec<PathBuf>,
    /// The objects that may exist.
    written: BTreeSet<String>,
    steps: Vec<Step>,
}

/// The result of one part of a [`Check`].
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// The capability that was tested.
    pub name: &'static str,
    /// The problem and the advice, unless the step has passed.
    pub problem: Option<(String, &'static str)>,
    /// Whether an archive works despite the problem.
    pub is_warning: bool,
}

impl Check {
    /// Checks the settings, without any request.
    ///
    /// # Errors
    /// See [`Bucket::open`].
    pub fn open(location: &Location, access: &Access) -> Result<Self, OpenError> {
        let name = format!("check-{:016x}", getrandom::u64().map_err(|error| OpenError(error.to_string()))?);
        let mut location = location.absolute().map_err(|error| OpenError(format!("{location}: {error}")))?;
        let (directory, created) = match &mut location.place {
            Place::Directory(path) => {
                // Listings skip a hidden directory, which the members' user may be unable to read.
                path.push(format!(".{name}"));
                let missing = path.ancestors().take_while(|path| !path.exists());
                (path.display().to_string(), missing.map(Path::to_owned).collect())
            }
            Place::S3(address) => {
                address.prefix = address.prefix.parts().chain([name.into()]).collect();
                (format!("s3://{}/{}", address.bucket, address.prefix), Vec::new())
            }
        };
        let steps = Vec::from_iter(check_keys(access).map_err(OpenError)?);
        let plain = Access { recipients: Recipients::default(), identity_file: None, ..access.clone() };
        Ok(Self { bucket: Bucket::open(&location, &plain)?, directory, created, written: BTreeSet::new(), steps })
    }

    /// Returns the endpoint and the region that the URL and the environment select, unless the archive is a directory.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        if let Storage::S3(s3) = &self.bucket.storage { Some(s3.server()) } else { None }
    }

    /// Runs the steps. Call [`Check::finish`] afterwards, even if you cancel this future.
    pub fn run(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let result = self.put("small", SMALL_BYTES).await;
            let advice = "check the endpoint and its CA, and allow s3:PutObject; if a policy requires server-side \
                          encryption, add sse=AES256 or sse=aws:kms to the URL";
            let Some(object) = self.note("write", result, advice) else { return };

            let result = self.expect("small", Some(object)).await;
            let advice = "allow s3:GetObject, and use neither a cache nor a cold storage class";
            if self.note("read back", result, advice).is_some() {
                let result = self.expect("missing", None).await;
                self.note("read a missing object", result, "allow s3:ListBucket, so that the server returns NoSuchKey");
                let result = self.put_and_read("small", SMALL_BYTES).await;
                let advice = "allow objects to be replaced, without a cache; protect them with versioning instead";
                self.note("replace", result, advice);
                let result = self.put_and_read("large", LARGE_BYTES).await;
                self.note("store 16 MiB", result, "check the quota, and let any proxy accept uploads of 32 MiB");
            }

            let result = self.list_in_pages().await;
            let advice = "allow s3:ListBucket, and use a bucket that lists new objects at once and in order; if the \
                          endpoint's host name includes the bucket, add style=virtual to the URL";
            if self.note("list in order", result, advice).is_some()
                && let Storage::S3(s3) = &self.bucket.storage
                && timeout(timeout_for(0), s3.ignores_offset("log", "log/3")).await == Ok(true)
            {
                let advice = "keep the retention short, because each listing reads all names";
                let problem = Some(("the server ignores start-after".to_owned(), advice));
                self.steps.push(Step { name: "list from a name", problem, is_warning: true });
            }
        })
    }

    /// Deletes everything that the check has created, and returns the results.
    pub fn finish(mut self) -> BoxFuture<'static, Vec<Step>> {
        Box::pin(async move {
            let result = self.delete_all().await;
            if self.has_passed("write") {
                let left =
                    |fault: Fault| Fault { text: format!("{fault}; remove {}/ yourself", self.directory), ..fault };
                let result = result.map_err(left);
                self.note("delete", result, "allow s3:DeleteObject, or run the members with --archive-retention 0");
            }
            let created = self.created;
            let remove = move || {
                let _ = created.first().map(std::fs::remove_dir_all);
                // This fails if a member has begun to use a directory meanwhile.
                let _ = created.iter().skip(1).try_for_each(std::fs::remove_dir);
                Ok(())
            };
            let _ = timeout(timeout_for(0), Threads::new().run(remove)).await;
            self.steps
        })
    }

    fn has_passed(&self, name: &str) -> bool {
        self.steps.iter().any(|step| step.name == name && step.problem.is_none())
    }

    /// Records a step. `usual` is the advice for a bucket, unless the error has a more specific cause.
    fn note<T>(&mut self, name: &'static str, result: Result<T, Fault>, usual: &'static str) -> Option<T> {
        let advice = |fault: &Fault| match self.server() {
            Some(_) => advice_for(&fault.code).unwrap_or(usual),
            None => "check that the directory is mounted, has free space, and belongs to this user",
        };
        let problem = result.as_ref().err().map(|fault| (fault.text.clone(), advice(fault)));
        self.steps.push(Step { name, problem, is_warning: false });
        result.ok()
    }

    async fn request(&self, action: Action, bytes: usize) -> Result<Reply, Fault> {
        let (limit, mut pauses) = (timeout_for(bytes), BACKOFF.into_iter());
        let late = |_| Err(Fault::from(format!("the storage has not answered within {limit:.0?}")));
        loop {
            match (timeout(limit, self.bucket.attempt(action.clone())).await.unwrap_or_else(late), pauses.next()) {
                (Err(fault), Some(pause)) if !fault.is_permanent => sleep(pause).await,
                (result, _) => return result,
            }
        }
    }

    /// Stores random bytes, which do not compress, and returns them.
    async fn put(&mut self, name: &str, bytes: usize) -> Result<Bytes, Fault> {
        let mut object = vec![0; bytes];
        getrandom::fill(&mut object).map_err(|error| error.to_string())?;
        let object = Bytes::from(object);
        self.written.insert(name.to_owned());
        self.request(Action::Put(name.to_owned(), object.clone()), bytes).await.map(|_| object)
    }

    async fn expect(&self, name: &str, expected: Option<Bytes>) -> Result<(), Fault> {
        match self.request(Action::Get(name.to_owned()), expected.as_ref().map_or(0, Bytes::len)).await? {
            Reply::Object(found) if found == expected => Ok(()),
            Reply::Object(None) => Err("the storage does not return an object that it has accepted".to_owned().into()),
            _ => Err("the storage returns outdated or wrong data".to_owned().into()),
        }
    }

    async fn put_and_read(&mut self, name: &str, bytes: usize) -> Result<(), Fault> {
        let object = self.put(name, bytes).await?;
        self.expect(name, Some(object)).await
    }

    async fn expect_names(&self, listing: Action, expected: Vec<String>) -> Result<(), Fault> {
        match self.request(listing, 0).await? {
            Reply::Names(names) if names == expected => Ok(()),
            _ => Err("the listing is outdated, incomplete or out of order".to_owned().into()),
        }
    }

    /// Like a member's listing, each page starts after a name that does not exist.
    async fn list_in_pages(&mut self) -> Result<(), Fault> {
        // The names are as long as those of segments.
        let name = |number: u8| format!("log/{number:0<140}");
        self.expect_names(Action::List("log".into()), Vec::new()).await?;
        for number in [3, 1, 5, 2, 4] {
            self.put(&name(number), SMALL_BYTES).await?;
        }
        for first in 1..=6 {
            let page = Action::Page { directory: "log".into(), after: format!("log/{first}"), limit: 2 };
            self.expect_names(page, (first..=5).take(2).map(name).collect()).await?;
        }
        Ok(())
    }

    async fn delete_all(&self) -> Result<(), Fault> {
        for name in &self.written {
            self.request(Action::Delete(name.clone()), 0).await?;
        }
        if self.has_passed("list in order") {
            self.expect_names(Action::List(String::new()), Vec::new()).await?;
        }
        Ok(())
    }
}

/// Returns `None` if there are no keys to check.
fn check_keys(access: &Access) -> Result<Option<Step>, String> {
    let keys = Keys::load(&access.recipients, access.identity_file.as_deref())?;
    let recipients = access.recipients.keys();
    let is_tested = |recipient: &String| {
        let stored = Keys::public(Recipients(vec![recipient.clone()])).encrypt("probe", Bytes::from("probe"));
        stored.is_ok_and(|stored| keys.decrypt("probe", &stored).is_some())
    };
    let (problem, advice, is_warning) = match (access.recipients.fingerprint(), &access.identity_file) {
        (None, None) => return Ok(None),
        (Some(_), None) => ("no private key was tested", "add --archive-identity-file", true),
        (None, Some(_)) => ("the private key was not tested", "add the members' --archive-recipients", true),
        _ if recipients.iter().all(is_tested) => return Ok(Some(Step { name: "decrypt", ..Step::default() })),
        _ if recipients.iter().any(is_tested) => {
            ("the private keys of some recipients were not tested", "repeat the check with each private key", true)
        }
        _ => ("no private key matches a recipient", "compare the recipients with `age-keygen -y FILE`", false),
    };
    Ok(Some(Step { name: "decrypt", problem: Some((problem.to_owned(), advice)), is_warning }))
}

/// Returns the advice for an error code that has the same cause in every step.
fn advice_for(code: &str) -> Option<&'static str> {
    Some(match code {
        "NoSuchBucket" => "create the bucket, or correct its name or the endpoint",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken" => {
            "check the credentials, and that they belong to this endpoint"
        }
        _ if REGION_CODES.contains(&code) => "add the bucket's region to the URL, as region=NAME",
        "RequestTimeTooSkewed" => "correct this machine's clock",
        COLD_STORAGE => "use a storage class whose objects can be read at once",
        "NotImplemented" | "InvalidArgument" | "InvalidRequest" | "InvalidDigest" => {
            "compare the URL's parameters checksum and sse with those that the provider supports"
        }
        _ if code.ends_with("DomainForbidden") || code.contains("VirtualHost") => "add style=virtual to the URL",
        _ if code.starts_with("KMS.") => "check the KMS key, and allow kms:GenerateDataKey and kms:Decrypt",
        _ => return None,
    })
}
