//! TLS to nodes that consist of several servers: sentinels with their master, and Redis Cluster.

use std::path::Path;
use std::{env, fs};

use redlatch::Redlatch;
use redlatch_tests::{
    Certificates, ClientAuth, Cluster, RedisServer, RedisServerBuilder, Sentinels, eventually,
    new_client, redis_cluster, unique_resource,
};
use tempfile::TempDir;

use crate::support::{
    CHILD, PASSWORD, SENTINEL_PASSWORD, acquire_and_check, block_on, new_runtime, no_quorum,
    options, run_in_child,
};

/// In a child process, runs `work` with a client of the node and returns true. These tests need a
/// child because an environment variable selects the system's certificates.
fn in_child(work: impl AsyncFnOnce(Redlatch)) -> bool {
    let Ok(url) = env::var(CHILD) else { return false };
    let redlatch = new_client([url]);
    block_on(work(redlatch));
    true
}

/// Checks that the error blames the certificate and shows no password.
async fn assert_not_trusted(url: &str) {
    let redlatch = new_client([url]);
    let error = no_quorum(redlatch.try_acquire("job", options()).await);
    let text = format!("{error} {error:?}");
    assert!(text.contains("certificate"), "{text}");
    for secret in [PASSWORD, SENTINEL_PASSWORD] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[tokio::test]
async fn a_certificate_that_cannot_be_trusted_is_answered_by_what_to_do() {
    let server = RedisServer::builder().tls(ClientAuth::Optional).start();
    let folder = server.directory();
    let request = "req -x509 -newkey ed25519 -nodes -keyout own.key -out own.crt -subj /CN=localhost \
                   -addext basicConstraints=critical,CA:TRUE";
    let made = std::process::Command::new("openssl")
        .args(request.split(' '))
        .current_dir(&folder)
        .output();
    assert!(made.expect("openssl").status.success());
    let [certificate, key] = ["own.crt", "own.key"].map(|it| folder.join(it).display().to_string());
    let second = RedisServer::builder().tls(ClientAuth::Optional);
    let second = second.args(&["--tls-cert-file", &certificate, "--tls-key-file", &key]).start();
    let insecure = format!("{}#insecure", server.tls_url());
    for (url, advice) in [(second.tls_url(), "CA:FALSE"), (insecure, "leave out `#insecure`")] {
        let redlatch = new_client([&url]);
        let error = redlatch.try_acquire("job", options()).await.expect_err(&url);
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn sentinels_and_the_master_that_they_name_are_reached_by_tls() {
    const NAME: &str = "sentinels_and_the_master_that_they_name_are_reached_by_tls";
    if in_child(async |redlatch| {
        acquire_and_check(&redlatch, "job").await.release().await.expect("a release")
    }) {
        return;
    }
    // The master has no plain TCP port, so the client must have used TLS.
    let master = RedisServer::builder().unix_only().password(PASSWORD).tls(ClientAuth::Optional);
    let master = master.start();
    let sentinels = Sentinels::start_tls(3, SENTINEL_PASSWORD, &master, PASSWORD);
    let login = format!("sentinel_username=default&sentinel_password={SENTINEL_PASSWORD}");
    let (hosts, name) = (sentinels.hosts(), Sentinels::MASTER);
    let url = format!("rediss+sentinel://:{PASSWORD}@{hosts}/{name}?{login}");
    run_in_child(module_path!(), NAME, &url, Some(&master.certificates().ca()));
    block_on(assert_not_trusted(&url));
}

/// redis-rs opens a cluster's connections itself, and has its own copy of the root certificates.
#[test]
fn a_running_client_follows_a_new_ca() {
    const NAME: &str = "a_running_client_follows_a_new_ca";
    let Ok(roots) = env::var(CHILD) else {
        let folder = TempDir::new().expect("a folder");
        let roots = folder.path().join("roots.pem");
        return run_in_child(module_path!(), NAME, &roots.display().to_string(), Some(&roots));
    };

    let folders = [(); 2].map(|()| TempDir::new().expect("a folder"));
    let [old, new] = folders.each_ref().map(|it| Certificates::generate(it.path()));
    let files_of =
        |it: &Certificates| [it.server(), it.server_key()].map(|it| it.display().to_string());
    let present = |server: &RedisServer, certificates| {
        let [certificate, key] = files_of(certificates);
        server.command(&["CONFIG", "SET", "tls-cert-file", &certificate, "tls-key-file", &key]);
        server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    };

    let builder = || RedisServer::builder().tls(ClientAuth::Optional);
    let (single, shard) =
        (builder().start(), builder().cluster().args(&["--tls-cluster", "yes"]).start());
    shard.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let urls = [single.tls_url(), shard.tls_url().replace("://", "+cluster://")];
    let clients = urls.map(|url| new_client([url]));

    let mut trusted = String::new();
    for certificates in [&old, &new] {
        trusted += &fs::read_to_string(certificates.ca()).expect("a CA");
        fs::write(&roots, &trusted).expect("a writable file");
        present(&single, certificates);
        present(&shard, certificates);

        for redlatch in &clients {
            let locks =
                async || redlatch.try_acquire(unique_resource("job"), options()).await.is_ok();
            block_on(eventually("the client locks", locks));
        }
    }
}

/// Starts three TLS-only masters with a third of the slots each, and certificates from one CA.
async fn tls_cluster(authority: &Certificates) -> Cluster {
    let files = [
        ("--tls-ca-cert-file", authority.ca()),
        ("--tls-cert-file", authority.server()),
        ("--tls-key-file", authority.server_key()),
        ("--tls-client-cert-file", authority.client()),
        ("--tls-client-key-file", authority.client_key()),
    ];
    let configure = |builder: RedisServerBuilder| {
        let builder = builder.unix_only().password(PASSWORD).tls(ClientAuth::Optional);
        let builder = builder.args(&["--tls-cluster", "yes", "--tls-replication", "yes"]);
        files.iter().fold(builder, |builder, (option, file)| {
            builder.args(&[option, &file.to_string_lossy()])
        })
    };
    redis_cluster(0, configure, RedisServer::tls_port).await
}

#[test]
fn all_servers_of_a_redis_cluster_are_reached_by_tls() {
    const NAME: &str = "all_servers_of_a_redis_cluster_are_reached_by_tls";
    let everywhere = async |redlatch: Redlatch| {
        // These names cover the slots of all three masters.
        for name in ["a", "b", "c", "d", "e", "f"] {
            acquire_and_check(&redlatch, name).await.release().await.expect("a release");
        }
    };
    if in_child(everywhere) {
        return;
    }
    let folder = TempDir::new().expect("a folder");
    let authority = Certificates::generate(folder.path());
    let runtime = new_runtime();
    let servers = runtime.block_on(tls_cluster(&authority));
    let hosts: Vec<_> =
        servers.iter().map(|server| format!("127.0.0.1:{}", server.tls_port())).collect();
    // The client discovers the other servers from the first, and must use TLS for them too.
    let url = format!("rediss+cluster://:{PASSWORD}@{}", hosts[0]);
    run_in_child(module_path!(), NAME, &url, Some(&authority.ca()));
    let fences = |it: &RedisServer| it.query::<Vec<String>>(&["KEYS", "redlatch:fence:*"]);
    assert!(servers.iter().all(|it| !fences(it).is_empty()), "every server has fences");
    runtime.block_on(assert_not_trusted(&url));
}

#[test]
fn only_the_ip_address_of_a_clusters_own_host_is_checked_against_its_name() {
    const NAME: &str = "only_the_ip_address_of_a_clusters_own_host_is_checked_against_its_name";
    if let Ok(folder) = env::var(CHILD) {
        return new_runtime().block_on(lock_on_announced_addresses(Path::new(&folder)));
    }

    let folder = TempDir::new().expect("a folder");
    let mut authorities = Vec::new();
    for name in ["localhost", "127.0.0.2"] {
        let directory = folder.path().join(name);
        fs::create_dir(&directory).expect("a folder");
        let certificates = Certificates::generate_for(&directory, &[name.to_owned()]);
        authorities.extend(fs::read(certificates.ca()).expect("a certificate"));
    }

    let trusted = folder.path().join("ca.pem");
    fs::write(&trusted, authorities).expect("a file");
    run_in_child(module_path!(), NAME, &folder.path().to_string_lossy(), Some(&trusted));
}

/// Locks on a cluster in which two servers announce 127.0.0.1, and have a certificate for
/// `localhost`. The third has another address, and a certificate for that address.
async fn lock_on_announced_addresses(folder: &Path) {
    let file = |host: &str, name: &str| folder.join(host).join(name).display().to_string();
    let mut hosts = [("localhost", "127.0.0.1"); 2].into_iter().chain([("127.0.0.2", "127.0.0.2")]);
    let configure = |builder: RedisServerBuilder| {
        let (host, ip) = hosts.next().expect("three servers");
        let builder = builder.unix_only().tls(ClientAuth::Optional);
        builder
            .args(&["--bind", "127.0.0.1", "127.0.0.2", "--cluster-announce-ip", ip])
            .args(&["--tls-cluster", "yes", "--tls-ca-cert-file", &file("", "ca.pem")])
            .args(&["--tls-cert-file", &file(host, "server.pem")])
            .args(&["--tls-key-file", &file(host, "server-key.pem")])
            .args(&["--tls-client-cert-file", &file(host, "client.pem")])
            .args(&["--tls-client-key-file", &file(host, "client-key.pem")])
    };
    let servers = redis_cluster(0, configure, RedisServer::tls_port).await;
    let await_address = async |address: String| {
        let knows = |it: &RedisServer| it.query::<String>(&["CLUSTER", "NODES"]).contains(&address);
        eventually("all servers announce it", async || servers.iter().all(knows)).await;
    };
    await_address(format!("127.0.0.2:{}", servers[2].tls_port())).await;

    // These names are on the first, second and third server.
    let url = format!("rediss+cluster://localhost:{}", servers[0].tls_port());
    let redlatch = new_client([&url]);
    for name in ["b", "c", "a"] {
        acquire_and_check(&redlatch, name).await.release().await.expect("a release");
    }

    // A server moves to a new port while the client is running.
    let spare = RedisServer::builder().start();
    spare.kill();
    let (port, bus) = (spare.port().to_string(), servers[1].bus_port().to_string());
    servers[1].command(&["CONFIG", "SET", "cluster-announce-bus-port", &bus]);
    servers[1].command(&["CONFIG", "SET", "tls-port", &port, "cluster-announce-tls-port", &port]);
    await_address(format!("127.0.0.1:{}", spare.port())).await;
    servers[1].command(&["CLIENT", "KILL", "TYPE", "normal"]);
    let locks = async || redlatch.try_acquire(unique_resource("{c}"), options()).await.is_ok();
    eventually("it locks there", locks).await;

    // The seed's certificate is not accepted for another address.
    let (certificate, key) = (file("localhost", "server.pem"), file("localhost", "server-key.pem"));
    servers[2].command(&["CONFIG", "SET", "tls-cert-file", &certificate, "tls-key-file", &key]);
    let error = no_quorum(new_client([&url]).try_acquire("a", options()).await);
    let refusal = format!("127.0.0.2:{}, which cannot be reached", servers[2].tls_port());
    assert!(error.to_string().contains(&refusal), "{error}");
}
