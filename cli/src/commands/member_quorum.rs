//! `member can-stop`, and the question before `member remove`. [`quorate_doctor::quorum`] decides for both.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::etcdserverpb::MemberListRequest;
use quorate_doctor::kind;
use quorate_doctor::quorum::{Objection, Voters};
use quorate_doctor::reports::Setups;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::doctor::{Cluster, Examined};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::members::examine::{Records, catch_up, examine_all, only_cluster};
use crate::members::setup::fetch_setups;
use crate::members::{member_name, one_member};
use crate::options::seconds;
use crate::print::write_stdout;
use crate::progress::Progress;
use crate::{confirm, escape};

const WAIT: Flag = Flag::string("wait", "0", "keep checking for this long, such as 5m, until the member can stop");
pub(super) const CAN_STOP_FLAGS: &[Flag] = &[WAIT];
pub(super) const CAN_STOP_NOTES: &str = "Succeeds if the other voters have a healthy quorum: they respond, reach each \
    other, have a leader, have caught up and report no problem. The member itself may be running or stopped. With one or \
    two voters, no voter can stop. The command changes nothing, so stop only one member after each check.";

/// The pause between two checks doubles up to the limit.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The replies from which the health of a cluster's voters follows.
struct Survey {
    cluster: Cluster,
    setups: Setups,
    /// The members that have completed a linearizable read.
    confirmed: Vec<u64>,
}

impl Survey {
    /// Completes an examination.
    ///
    /// # Errors
    /// The endpoints lead to no cluster, or to several.
    async fn of(client: &Arc<Client>, mut examined: Examined, records: &Records) -> Result<Self> {
        let mut cluster = only_cluster(examined.clone())?;
        // A member that was cut off names its former leader for a while.
        let voters = cluster.members.iter().filter(|member| !member.is_learner);
        let readers = voters.filter_map(|it| Some((it.id, client.at(&it.answer.as_ref().ok()?.endpoint).silent())));
        let reads = join_all(readers.map(|(id, one)| async move { one_member::is_current(&one).await.then_some(id) }));
        let (confirmed, setups, ()) =
            tokio::join!(reads, fetch_setups(client.config(), &examined), catch_up(client, &mut cluster));
        examined.clusters = vec![cluster];
        setups.refine(&mut examined, records);
        Ok(Self { cluster: only_cluster(examined)?, setups, confirmed: confirmed.into_iter().flatten().collect() })
    }

    fn voters(&self) -> Voters<'_> {
        Voters::new(&self.cluster, &self.setups, &self.confirmed)
    }
}

/// Why a check has not succeeded.
enum Refusal {
    /// Waiting does not help.
    Final(Failure),
    Passing(Failure),
}

/// `member can-stop`.
pub(super) async fn can_stop(context: &Context) -> Result<()> {
    let name = context.only_argument("member can-stop needs the name or the ID of one member")?;
    let wait = seconds::duration(&context.args, WAIT.name)?;
    context.check_format()?;
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("checking the other members");
    let began = Instant::now();
    let mut pause = PAUSE_MIN;
    loop {
        match check(&client, name).await {
            Ok(()) => break,
            Err(Refusal::Passing(failure)) if began.elapsed() < wait => {
                progress.say(format!("waiting: {}", escape::name(failure.message.unwrap_or_default())));
            }
            Err(Refusal::Passing(failure) | Refusal::Final(failure)) => return Err(failure),
        }
        sleep(pause.min(wait.saturating_sub(began.elapsed()))).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
    drop(progress);
    write_stdout(format!("{} can stop: the other voters have a healthy quorum.\n", escape::name(name)).as_bytes())
}

async fn check(client: &Arc<Client>, name: &str) -> std::result::Result<(), Refusal> {
    let (examined, records) = examine_all(client).await;
    let is_mistake = examined.clusters.len() > 1
        || examined.unreachable.iter().all(|(_, cause)| matches!(cause.kind, kind::ACCESS | kind::TLS));
    let refusal = if is_mistake { Refusal::Final } else { Refusal::Passing };
    let survey = Survey::of(client, examined, &records).await.map_err(refusal)?;
    let id = member_name::find(&Vec::from_iter(records.into_values()), name).map_err(Refusal::Final)?;
    let failure = |why| Failure::error(format!("{name} must not stop: {why}"));
    survey.voters().check_stop(id).map_err(|objection| match objection {
        Objection::TooFewVoters(why) => Refusal::Final(failure(why)),
        Objection::Unhealthy(why) => Refusal::Passing(failure(why)),
    })
}

/// Asks before the removal of the member `id`, if the cluster would then tolerate no failure.
pub(super) async fn confirm_removal(context: &Context, client: &Client, id: u64) -> Result<()> {
    if confirm::is_given(&context.args) {
        return Ok(());
    }
    // An unusable cluster causes the same error here as in the removal.
    let members = client.member_list(MemberListRequest { linearizable: false }).await?.members;
    if members.iter().any(|member| member.id == id && member.is_learner) {
        return Ok(());
    }
    let progress = Progress::endless("checking the members");
    let client = Arc::new(client.silent_twin());
    let (examined, records) = examine_all(&client).await;
    let risk = match Survey::of(&client, examined, &records).await {
        Ok(survey) => survey.voters().risk_of_removal(id),
        Err(failure) => Some(format!("the other members cannot be checked: {}", failure.message.unwrap_or_default())),
    };
    drop(progress);
    risk.map_or(Ok(()), |risk| confirm::ask(&context.args, &risk))
}
