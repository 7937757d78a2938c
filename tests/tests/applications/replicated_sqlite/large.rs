//! Transactions beyond the ordinary limits.

use naru_sqlite_vfs::Session;

use super::{sessions::check, store::Network};

/// Adds this many values of 1 MB to the table `t`.
fn fill(rows: usize) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) INSERT INTO t SELECT zeroblob(1e6) FROM n LIMIT {rows}"
    )
}

#[tokio::test]
async fn a_large_commit_is_invisible_until_its_end_and_survives_a_new_leader() {
    let network = Network::new(0);
    let [mut large, mut other] =
        [network.maintainer(tempfile::tempfile), network.client(1 << 20)].map(Session::new);
    let (count, insert) = ("SELECT count(*) FROM t", "INSERT INTO t VALUES (1)");
    check(&mut large, &[("CREATE TABLE t (a)", "Ok"), ("BEGIN", "Ok"), (&fill(70), "Ok")]).await;
    let meanwhile = async {
        network.backend.elect_leader();
        check(&mut other, &[(count, "Integer(0)"), (insert, "has been changing")]).await;
        let mut task = Session::new(network.maintainer(tempfile::tempfile));
        check(&mut task, &[(insert, "has been changing")]).await;
    };
    network.race(check(&mut large, &[("COMMIT", "Ok"), (count, "Integer(70)")]), meanwhile).await;
    check(&mut other, &[(insert, "Ok"), (count, "Integer(71)")]).await;
}

#[tokio::test]
async fn a_full_disk_fails_only_large_transactions_and_rolls_them_back() {
    let network = Network::new(0);
    let mut session =
        Session::new(network.maintainer(|| std::fs::File::options().write(true).open("/dev/full")));
    let noise = fill(5).replace("zeroblob", "randomblob");
    let cases = [
        ("CREATE TABLE t AS SELECT 1", "Ok"),
        ("BEGIN", "Ok"),
        ("DELETE FROM t", "Ok"),
        (&noise, "StorageFull"),
        ("COMMIT", "no transaction is active"),
        ("SELECT * FROM t", "[[Integer(1)]]"),
    ];
    check(&mut session, &cases).await;
}
