use axum::body::Body;

use super::*;

const FIREFOX: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0");

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}

fn member(origins: &[&str], hosts: &[&str]) -> Guard {
    let urls = [
        "http://A.example:2379",
        "https://b.example:443",
        "http://127.0.0.1:22379",
        "unix://socket",
        "http://etcd_1:2379",
    ];
    let access = BrowserAccess { origins: texts(origins), hosts: texts(hosts) };
    Guard::of_member(&access, Arc::new(move || texts(&urls))).for_clients()
}

/// Returns the status of a request without TLS, and the origin that may read its response.
async fn send(guard: &Guard, host: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let request =
        headers.iter().fold(Request::get("/").header("host", host), |it, (name, value)| it.header(*name, *value));
    let request = request.body(Body::empty()).unwrap();
    if !guard.applies_to(&request) {
        return (200, String::new());
    }
    let response = guard.serve(Router::new().fallback(async || "done"), request, false).await;
    (response.status().as_u16(), text(response.headers(), &header::ACCESS_CONTROL_ALLOW_ORIGIN).to_owned())
}

#[tokio::test]
async fn by_default_only_the_own_origin_is_allowed() {
    for guard in [Guard::default(), Guard::of_playground(), member(&[], &["*"])] {
        for (host, origin, expected) in [
            ("127.0.0.1:1", "http://127.0.0.1:1", 200),
            ("localhost:9", "http://localhost:9", 200),
            ("[::1]:1", "http://[::1]:1", 200),
            ("127.0.0.1:1", "http://127.0.0.1:2", 403),
            ("127.0.0.1:1", "https://other.example", 403),
            ("127.0.0.1:1", "null", 403),
            ("127.0.0.1:1", "*", 403),
            ("other.example:1", "http://other.example:1", 421),
            ("localhost.other.example:1", "http://localhost.other.example:1", 421),
            ("", "http://", 421),
        ] {
            assert_eq!(send(&guard, host, &[("origin", origin)]).await, (expected, String::new()), "{host} {origin}");
        }
    }
}

#[tokio::test]
async fn a_browser_is_recognized_without_an_origin() {
    let (guard, other_site) = (member(&[], &["*"]), ("sec-fetch-site", "cross-site"));
    for (host, headers, expected) in [
        ("any.example", &[][..], 200),
        ("any.example", &[("user-agent", "node"), ("sec-fetch-mode", "cors")], 200),
        ("any.example", &[("user-agent", "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.0")], 200),
        ("any.example", &[FIREFOX], 421),
        ("any.example", &[("user-agent", "Mozilla/5.0 (Windows NT 10.0) Chrome/75.0 Safari/537.36 Hutool")], 200),
        // Go's client adds this header when it follows a redirect.
        ("any.example", &[("user-agent", "Go-http-client/1.1"), ("referer", "http://any.example//health")], 200),
        ("etcd_1:2379", &[FIREFOX], 200),
        ("a.example:2379", &[FIREFOX], 200),
        ("localhost:1", &[other_site, ("sec-fetch-dest", "image")], 403),
        ("localhost:1", &[other_site, ("sec-fetch-dest", "document")], 200),
    ] {
        assert_eq!(send(&guard, host, headers).await.0, expected, "{host} {headers:?}");
    }
    assert_eq!(send(&Guard::of_playground(), "any.example", &[]).await.0, 421);
}

#[tokio::test]
async fn a_websocket_library_may_name_the_server_as_its_origin() {
    let (guard, upgrade, own) = (member(&[], &["*"]), ("upgrade", "websocket"), ("origin", "http://any.example:1"));
    for (headers, expected) in [
        (&[upgrade, own][..], 200),
        (&[upgrade, own, FIREFOX], 421),
        (&[upgrade, ("origin", "http://other.example:1")], 421),
        (&[own], 421),
    ] {
        assert_eq!(send(&guard, "any.example:1", headers).await.0, expected, "{headers:?}");
    }
}

#[test]
fn a_post_without_an_origin_is_not_from_a_browser() {
    let request = Request::post("/v3/kv/put").header(FIREFOX.0, FIREFOX.1).body(()).unwrap();
    assert!(!member(&[], &["*"]).applies_to(&request));
}

#[tokio::test]
async fn a_list_is_extended_as_the_advice_says() {
    let (host, origin) = (Refusal::Host("new.example".to_owned()), Refusal::Origin("http://[::1]:8".to_owned()));
    let guard = member(&["http://old.example"], &["localhost"]);
    assert_eq!(guard.advice(&host).unwrap(), "To allow it, add new.example to the list in --host-whitelist.");
    assert_eq!(guard.advice(&origin).unwrap(), "To allow it, add http://[::1]:8 to the list in --cors.");
    let guard = member(&["http://old.example", "http://[::1]:8"], &["localhost", "new.example"]);
    assert_eq!(send(&guard, "new.example", &[FIREFOX]).await.0, 200);
    assert_eq!(send(&guard, "localhost", &[("origin", "http://[::1]:8")]).await.0, 200);
}

#[test]
fn no_advice_admits_other_sites_or_repeats_special_characters() {
    let guard = member(&[], &["*"]);
    for origin in ["null", "*", "http://a,*", "http://a';b"] {
        assert_eq!(guard.advice(&Refusal::Origin(origin.to_owned())), None, "{origin}");
    }
    assert_eq!(guard.advice(&Refusal::Host("a';b".to_owned())).unwrap(), "Use localhost or an IP address.");
}

#[test]
fn a_health_checker_may_have_the_user_agent_of_a_browser() {
    for (path, is_guarded) in [("/health", false), ("/readyz?verbose", false), ("/metrics", true), ("/v2/keys", true)] {
        let request = Request::get(path).header(FIREFOX.0, FIREFOX.1).body(()).unwrap();
        assert_eq!(member(&[], &["*"]).applies_to(&request), is_guarded, "{path}");
    }
}

#[tokio::test]
async fn members_and_listed_sites_are_allowed() {
    let (default, all) = (member(&[], &["*"]), member(&["*"], &["*"]));
    let (listed, proxied) = (member(&["https://tool.example/"], &["*"]), member(&[], &["proxy.example"]));
    for (guard, host, origin, status, reader) in [
        (&default, "10.0.0.1:2379", "https://b.example", 200, "https://b.example"),
        (&default, "127.0.0.1:2379", "http://localhost:22379", 200, "http://localhost:22379"),
        (&default, "a.example:2379", "http://a.example:8080", 403, ""),
        (&listed, "any.example", "https://tool.example", 200, "https://tool.example"),
        (&listed, "localhost", "https://other.example", 403, ""),
        (&all, "any.example", "https://other.example", 200, "*"),
        (&proxied, "proxy.example", "https://proxy.example", 200, ""),
    ] {
        assert_eq!(send(guard, host, &[("origin", origin)]).await, (status, reader.to_owned()), "{host} {origin}");
    }
    assert_eq!(send(&proxied, "localhost", &[]).await.0, 421, "a list of hosts applies to all HTTP clients");
}

#[test]
fn only_plain_host_names_and_ipv4_addresses_have_an_origin() {
    let urls = ["http://*:1", "http://a;script-src:1", "http://a,b:1", "http://[::1]:1", "http://:1", "a"];
    assert_eq!(origins(&texts(&urls)), [""; 0]);
}
