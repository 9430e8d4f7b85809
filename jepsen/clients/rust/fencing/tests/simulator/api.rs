//! Each service works through the channel.

use etcd_client::*;
use quorate_sim::Fault;
use quorate_sim::cluster::{self, Cluster, Config, simulate};
use tokio::time::{sleep, timeout};

use crate::{SECOND, connect, short};

/// Runs `test` as a copy, without faults.
fn check<F: Future<Output = Result<(), Error>> + 'static>(test: fn(Client, cluster::Channel) -> F) {
    short().seeds(0..2).faults(&[]).duration(60 * SECOND).test(move |run| async move {
        let finished = run.copies(move |node| async move {
            test(connect(node.channel()).await, node.channel()).await.inspect_err(|error| panic!("{error}"))
        });
        assert_eq!(finished.await, 1);
    });
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, text: &str) {
    let error = result.err().expect("the call must fail").to_string();
    assert!(error.contains(text), "{error}");
}

#[test]
fn keys() {
    check(|mut client, _| async move {
        client.put("a", vec![7; 100_000], None).await?;
        assert_eq!(client.get("a", None).await?.kvs()[0].value().len(), 100_000);
        let swap = Txn::new().when([Compare::version("a", CompareOp::Equal, 1)]).and_then([TxnOp::put("a", "2", None)]);
        assert!(client.txn(swap.clone()).await?.succeeded());
        assert!(!client.txn(swap).await?.succeeded());
        let odd = GetOptions::new().with_all_keys().with_revision(-1);
        assert_eq!(client.get("", Some(odd)).await?.count(), 1);
        assert_eq!(client.delete("a", None).await?.deleted(), 1);
        assert_fails(client.put("", "", None).await, "key is not provided");
        assert_fails(client.put("a", vec![7; 1_600_000], None).await, "request is too large");
        assert_eq!(client.member_list().await?.members().len(), 3);
        assert_ne!(client.status().await?.leader(), 0);
        assert_fails(client.member_remove(1).await, "does not serve /etcdserverpb.Cluster/MemberRemove");
        Ok(())
    });
}

#[test]
fn watches() {
    check(|mut client, _| async move {
        let mut stream = client.watch("a", Some(WatchOptions::new().with_prefix())).await?;
        let id = stream.message().await?.filter(WatchResponse::created).unwrap().watch_id();
        for key in ["a1", "a2"] {
            client.put(key, "", None).await?;
            assert_eq!(stream.message().await?.unwrap().events()[0].kv().unwrap().key_str()?, key);
        }
        stream.cancel(id).await?;
        assert!(stream.message().await?.unwrap().canceled());

        client.compact(3, Some(CompactionOptions::new().with_physical())).await?;
        sleep(SECOND).await;
        stream.watch("a1", Some(WatchOptions::new().with_start_revision(1))).await?;
        assert!(stream.message().await?.unwrap().created());
        assert_eq!(stream.message().await?.unwrap().compact_revision(), 3);
        Ok(())
    });
}

#[test]
fn leases() {
    check(|mut client, _| async move {
        // The second round grants the same ID again.
        for ttl in [2, 3] {
            let lease = client.lease_grant(ttl, Some(LeaseGrantOptions::new().with_id(1 << 40))).await?.id();
            client.put("a", "", Some(PutOptions::new().with_lease(lease))).await?;
            let (mut keeper, _) = client.lease_keep_alive(lease).await?;
            for _ in 0..4 {
                sleep(SECOND).await;
                keeper.keep_alive().await?;
            }
            assert_eq!(client.lease_time_to_live(lease, None).await?.granted_ttl(), ttl);
            sleep(4 * SECOND).await;
            assert_eq!(client.get("a", None).await?.count(), 0);
            assert_fails(client.lease_keep_alive(lease).await, "lease not found");
        }
        Ok(())
    });
}

#[test]
fn authentication() {
    check(|mut client, channel| async move {
        for name in ["root", "app"] {
            client.user_add(name, "secret", None).await?;
            client.role_add(name).await?;
            client.user_grant_role(name, name).await?;
        }
        client.role_grant_permission("app", Permission::read_write("app/").with_prefix()).await?;
        client.auth_enable().await?;
        assert_fails(client.put("app/a", "", None).await, "user name is empty");

        let log_in = |password| {
            Client::from_channel(
                Channel::Custom(channel.clone()),
                Some(ConnectOptions::new().with_user("app", password)),
            )
        };
        assert_fails(log_in("wrong").await, "authentication failed");
        let mut app = log_in("secret").await?;
        app.put("app/a", "", None).await?;
        app.lock("app/lock", None).await?;
        assert_fails(app.lock("other", None).await, "permission denied");
        assert!(!app.watch("app/a", None).await?.message().await?.unwrap().canceled());
        assert!(app.watch("other", None).await?.message().await?.unwrap().canceled());
        Ok(())
    });
}

#[test]
fn locks() {
    check(|mut client, _| async move {
        let held = client.lock("lock", None).await?;
        assert!(timeout(SECOND, client.lock("lock", None)).await.is_err());
        sleep(SECOND).await;
        let queue = client.get("lock/", Some(GetOptions::new().with_prefix())).await?;
        assert_eq!(queue.count(), 1, "a canceled call leaves the queue");

        let short_lease = LockOptions::new().with_lease(client.lease_grant(2, None).await?.id());
        let [expired, next] = [Some(short_lease), None].map(|options| {
            let mut client = client.clone();
            tokio::spawn(async move { client.lock("lock", options).await })
        });
        sleep(4 * SECOND).await;
        assert!(!next.is_finished());
        client.unlock(held.key()).await?;
        client.unlock(next.await.unwrap()?.key()).await?;
        assert_fails(expired.await.unwrap(), "session is expired");
        Ok(())
    });
}

#[test]
fn elections() {
    check(|mut client, _| async move {
        assert_fails(client.leader("e").await, "no leader");
        let mut observer = client.observe("e").await?;
        sleep(SECOND).await;
        let first = client.campaign("e", "a", 0).await?.take_leader().unwrap();
        let mut rival = client.clone();
        let second = tokio::spawn(async move { rival.campaign("e", "c", 0).await });
        let as_first = ProclaimOptions::new().with_leader(first.clone());
        client.proclaim("b", Some(as_first.clone())).await?;
        assert_eq!(client.leader("e").await?.kv().unwrap().value(), b"b");
        client.resign(Some(ResignOptions::new().with_leader(first))).await?;
        second.await.unwrap()?;
        assert_fails(client.proclaim("late", Some(as_first)).await, "not leader");
        for value in ["a", "b", "c"] {
            assert_eq!(observer.message().await?.unwrap().kv().unwrap().value_str()?, value);
        }
        Ok(())
    });
}

#[test]
fn streams_end_when_their_member_loses_its_leader_or_dies() {
    simulate(1, || async {
        let cluster = Cluster::start(Config { members: 2, ..Config::default() }).unwrap();
        sleep(5 * SECOND).await;
        let watch = async |requires_leader| {
            let options = ConnectOptions::new().with_require_leader(requires_leader);
            let mut client = Client::from_channel(Channel::Custom(cluster.channel()), Some(options)).await?;
            let mut stream = client.watch("a", None).await?;
            stream.message().await.map(|_| stream)
        };
        let (mut strict, mut lenient) = (watch(true).await.unwrap(), watch(false).await.unwrap());
        cluster.strike(Fault::isolate(0, 60 * SECOND));
        assert_fails(timeout(10 * SECOND, strict.message()).await.unwrap(), "no leader");
        (0..2).for_each(|member| cluster.strike(Fault::kill(member, 5 * SECOND)));
        assert_fails(timeout(SECOND, lenient.message()).await.unwrap(), "transport error");
        assert_fails(watch(false).await, "tcp connect error");
        cluster.finish().await.unwrap();
    });
}
