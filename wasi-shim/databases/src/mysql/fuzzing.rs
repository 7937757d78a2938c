//! The entry point for `tests/fuzz`.

use std::{io::Cursor, sync::Arc};

use naru_wasm_engine::MemoryAccount;

use super::{
    address::MysqlAddress,
    login::Login,
    statement::{PreparedStatements, Statement},
    wire::Wire,
};
use crate::{rdbms::Fetch, transport};

/// Logs in to a server that sends `input`, and runs a query, with a memory limit of 1 MiB. Returns the number of rows.
pub async fn mysql_packets(input: &[u8]) -> Option<usize> {
    let account = Arc::new(MemoryAccount::new(1 << 20));
    let statement = Statement::new(&account, String::new(), Vec::new(), Fetch::Rows).ok()?;
    let socket = tokio::io::join(Cursor::new(input.to_vec()), tokio::io::sink());
    let mut wire = Wire::new(transport::buffered(socket), account);
    let address = Arc::new(MysqlAddress { password: b"password".to_vec(), ..MysqlAddress::default() });
    let mut login = Login::new(address, &wire.receive().await.ok()?).ok()?;
    login.log_in(&mut wire).await.ok()?;
    let result = statement.run(&mut wire, &mut PreparedStatements::default()).await;
    Some(result.ok()?.ok()?.rows.len())
}
