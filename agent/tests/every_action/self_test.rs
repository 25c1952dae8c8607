//! Runs the self-test against a simulated SQL Server. It is here because this binary has the simulator's fixture.

use std::{fs, os::unix::fs::PermissionsExt as _, sync::Arc};

use baton_agent::{
    commands::self_test::{SelfTestOptions, perform},
    secrets::{SecretStore, SecretStoreOptions},
    system::HostServiceEnvironment,
};
use baton_model::time::Moment;
use baton_sqlserver::world::group::AvailabilityGroupClusterType;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::lab::{PASSWORD, SqlServerFixture, SqlServerFixtureConfig};

/// Relays one connection, and changes the cluster type's name in the responses from `wsfc` to `none`.
async fn relay(mut client: TcpStream, server: (String, u16)) -> std::io::Result<()> {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let (from, to) = (utf16("wsfc"), utf16("none"));
    let mut server = TcpStream::connect(server).await?;
    let ((mut requests, mut to_client), (mut responses, mut to_server)) = (client.split(), server.split());
    let rewrite = async {
        loop {
            // A TDS packet has a header of eight bytes, with the packet's length in the third and fourth.
            let mut packet = vec![0; 8];
            responses.read_exact(&mut packet).await?;
            packet.resize(usize::from(u16::from_be_bytes([packet[2], packet[3]])), 0);
            responses.read_exact(&mut packet[8..]).await?;
            if let Some(at) = packet.windows(from.len()).position(|window| window == from) {
                packet[at..at + to.len()].copy_from_slice(&to);
            }
            to_client.write_all(&packet).await?;
        }
    };
    tokio::select! {
        ended = tokio::io::copy(&mut requests, &mut to_server) => ended.map(drop),
        ended = rewrite => ended,
    }
}

/// Returns the self-test's warnings about the `_desc` columns of the instance at this address.
async fn disagreements(servers: &SqlServerFixture, (host, port): (&str, u16)) -> Vec<String> {
    let group = format!(
        r#"group: pom
product: avaya-pom
primary: a
members: {{ a: {{ hosts: {{ database: db1 }} }}, b: {{ hosts: {{ database: db2 }} }} }}
hosts: {{ db1: {{ address: 127.0.0.1 }}, db2: {{ address: 127.0.0.2 }} }}
vars: {{ ag: ag1 }}
connections:
  db1: {{ kind: sqlserver, host: {host}, port: {port}, database: master, user: baton, password: "${{secret('sql')}}" }}
"#
    );
    let directory = servers.fixture.path("secrets");
    fs::create_dir_all(&directory).expect("a directory");
    let secret = servers.fixture.file("secrets/sql", PASSWORD);
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o700)).expect("private");
    fs::set_permissions(secret, fs::Permissions::from_mode(0o600)).expect("private");
    let secrets = SecretStoreOptions { directory: Some(directory), ..SecretStoreOptions::default() };
    let options = SelfTestOptions {
        product: "avaya-pom".to_owned(),
        group: servers.fixture.file("group.yaml", group).into(),
        host: Some("db1".to_owned()),
        secrets: Arc::new(SecretStore::new(secrets)),
        host_access: HostServiceEnvironment::default(),
        now: Moment(0),
    };
    let report = perform(&options).await.expect("the self-test runs").report;
    let failed = report.answers.iter().find(|answer| answer.action == "sql.query" && answer.fault.is_some());
    assert!(failed.is_none(), "{failed:?}");
    report.doubts.into_iter().map(|warning| warning.says).filter(|text| text.contains("_desc")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn self_test_warns_when_number_contradicts_its_description() {
    let servers = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
    let connection = servers.connection("S1");
    let host = connection["host"].as_str().expect("a host").to_owned();
    let port: u16 = serde_json::from_value(connection["port"].clone()).expect("a port");
    assert_eq!(disagreements(&servers, (&host, port)).await, Vec::<String>::new());

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let relay_port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, (host.clone(), port)));
        }
    });
    let warnings = disagreements(&servers, ("127.0.0.1", relay_port)).await;
    let expected = r#"cluster_type = 0 with cluster_type_desc = "none", but Baton expects WSFC"#;
    assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{warnings:?}");
}
