//! Each route needs exactly the scopes that the OpenAPI document names.
//!
//! The requests are built from that document, so the test also covers new routes. They have
//! all required values and name existing objects, because a handler can check further rights
//! after it has read them.

use muster_proto::authorization::Scope;

use super::*;

/// A hosted domain, with an account and a room.
pub(super) const DOMAIN: &str = "a.test";
pub(super) const USER: &str = "user@a.test";
const ROOM: &str = "hall@conference.a.test";

pub(super) type Headers = Vec<(&'static str, String)>;

/// An operation of the document that needs authentication.
pub(super) struct Route<'a> {
    pub(super) method: String,
    pub(super) path: &'a str,
    /// Each of these is sufficient for a token.
    pub(super) scopes: Vec<&'a str>,
    operation: &'a Value,
}

/// The response to a request of a [`Route`].
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) text: String,
}

impl Response {
    pub(super) fn is_admitted(&self) -> bool {
        !matches!(self.status, 401 | 403)
    }
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A text for a parameter or a member of this name. `account` is the account on
/// which the request acts.
fn sample_text<'a>(path: &str, name: &str, account: &'a str) -> &'a str {
    match name {
        "jid" if path.starts_with("/rooms") => ROOM,
        "jid" | "address" | "account" | "from" | "to" | "contact" => account,
        "domain" => DOMAIN,
        "name" if path.starts_with("/domains") => DOMAIN,
        "id" if path.starts_with("/groups") => "staff",
        "action" => "resume",
        // No node, site, token or webhook can have this name.
        _ => "no.such",
    }
}

impl Api {
    /// A node with [`DOMAIN`] and these further sections.
    pub(super) fn with_tenant(sections: &str) -> Self {
        let api = Self::with(&format!(
            "[auth]\niterations = 4096\n[[domain]]\nname = 'capulet.lit'\n{sections}\n\
             [admin]\ntokens_file = 'tokens'\nadmins = ['root@capulet.lit', 'root@staff.test']\n"
        ));
        api.does("POST", "/domains", "/domains", json!({ "name": DOMAIN }));
        api.create_objects();
        api
    }

    /// Creates the objects that the requests name, unless they exist.
    fn create_objects(&self) {
        for request in [
            format!(
                "POST /accounts {}",
                json!({ "jid": USER, "password": roles::PASSWORD })
            ),
            format!("POST /rooms {}", json!({ "jid": ROOM })),
            format!("POST /groups/{DOMAIN} {}", json!({ "id": "staff" })),
        ] {
            let Answer(status, answer, _) = self.send(&self.operator(), &request);
            assert!(matches!(status, 201 | 409), "{request}: {status} {answer}");
        }
    }

    /// The headers of the node's token.
    pub(super) fn operator(&self) -> Headers {
        vec![("authorization", self.token.clone())]
    }

    /// The headers of a token with these scopes. It replaces the token of the previous call.
    pub(super) fn token_with(&self, scopes: &str) -> Headers {
        let secret = "a-secret-for-any-scopes";
        std::fs::write(
            self.folder.path().join("tokens"),
            format!("program {scopes} {secret}\n"),
        )
        .unwrap();
        vec![("authorization", format!("Bearer {secret}"))]
    }

    /// All routes that need authentication. Those that end the caller's session or the node's
    /// service come last.
    pub(super) fn routes(&self) -> Vec<Route<'_>> {
        let mut routes = Vec::new();
        for (path, methods) in self.document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let scopes = elements(&operation["security"])
                    .filter_map(|it| it["token"][0].as_str())
                    .collect();
                routes.push(Route {
                    method: method.to_uppercase(),
                    path,
                    scopes,
                    operation,
                });
            }
        }

        let public = routes.iter().filter(|route| route.scopes.is_empty());
        let mut public =
            Vec::from_iter(public.map(|route| format!("{} {}", route.method, route.path)));
        public.sort();
        assert_eq!(public, ["GET /openapi.json", "POST /session"]);

        routes.retain(|route| !route.scopes.is_empty());
        routes.sort_by_key(|route| {
            (
                route.path == "/drain",
                route.path == "/session" && route.method == "DELETE",
            )
        });
        routes
    }

    /// A value of this schema, with only the required members.
    fn sample(&self, schema: &Value, path: &str, name: &str, account: &str) -> Value {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.sample(
                self.document.pointer(&reference[1..]).unwrap(),
                path,
                name,
                account,
            );
        }
        if let Some(value) = schema["enum"].get(0) {
            return value.clone();
        }
        if let Some(choice) = schema["oneOf"].get(0) {
            return self.sample(choice, path, name, account);
        }

        match schema["type"].as_str().or(schema["type"][0].as_str()) {
            Some("string") => json!(sample_text(path, name, account)),
            Some("integer" | "number") => json!(1),
            Some("boolean") => json!(false),
            Some("array") => json!([]),
            Some("null") => Value::Null,
            _ => {
                let required = elements(&schema["required"]).filter_map(Value::as_str);
                required
                    .map(|it| {
                        (
                            it,
                            self.sample(&schema["properties"][it], path, it, account),
                        )
                    })
                    .collect()
            }
        }
    }

    /// The path and the query of a request.
    fn sample_uri(&self, route: &Route<'_>, account: &str) -> String {
        let mut path = route.path.to_owned();
        let mut query = Vec::new();
        for parameter in
            elements(&route.operation["parameters"]).filter(|it| it["required"] == true)
        {
            let name = parameter["name"].as_str().unwrap();
            let value = self.sample(&parameter["schema"], route.path, name, account);
            let text = value.as_str().map_or(value.to_string(), str::to_owned);
            if parameter["in"] == "path" {
                path = path.replace(&format!("{{{name}}}"), &text);
            } else {
                query.push(format!("{name}={text}"));
            }
        }
        format!("http://{}/api/v1{path}?{}", self.address, query.join("&"))
    }

    /// Sends a request of a route that acts on this account, if it acts on one. The response can
    /// have any media type.
    pub(super) fn try_route(
        &self,
        route: &Route<'_>,
        headers: &Headers,
        account: &str,
    ) -> Response {
        let schema = &route.operation["requestBody"]["content"]["application/json"]["schema"];
        let body = schema
            .is_object()
            .then(|| self.sample(schema, route.path, "", account).to_string());

        loop {
            // The server closes a connection whose body it has not read.
            let mut request = ureq::http::Request::builder()
                .method(route.method.as_str())
                .uri(self.sample_uri(route, account))
                .header("connection", "close")
                .header("content-type", "application/json");
            for (name, value) in headers {
                request = request.header(*name, value.as_str());
            }

            let mut response = self
                .agent
                .run(request.body(body.clone().unwrap_or_default()).unwrap())
                .unwrap();
            let text =
                String::from_utf8_lossy(&response.body_mut().read_to_vec().unwrap()).into_owned();
            if !text.contains("rate limit exceeded") {
                return Response {
                    status: response.status().as_u16(),
                    text,
                };
            }
        }
    }
}

/// The largest sets of scopes that must be insufficient for a route.
fn insufficient_scopes(route: &Route<'_>) -> Vec<String> {
    let all = Scope::ALL.map(Scope::name);
    let without = |missing: &[&str]| {
        let names = Scope::named().map(Scope::name);
        Vec::from_iter(names.filter(|it| !missing.contains(it))).join(",")
    };
    if route.scopes == ["all"] {
        Vec::from(all.map(|scope| without(&[scope])))
    } else if route.scopes.iter().any(|it| all.contains(it)) {
        vec![without(&route.scopes)]
    } else {
        // A token with the whole of `Scope::ALL` has every other scope too.
        Vec::from(all.map(|scope| without(&[&[scope], &route.scopes[..]].concat())))
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn each_route_needs_exactly_its_documented_scope() {
    let api = Api::with_tenant("");
    let mut faults = Vec::new();

    for route in api.routes() {
        let name = format!("{} {}", route.method, route.path);
        for scopes in insufficient_scopes(&route) {
            let Response { status, text } = api.try_route(&route, &api.token_with(&scopes), USER);
            faults.extend(
                (status != 403).then(|| format!("{name} admits {scopes}: {status} {text}")),
            );
        }

        for scope in &route.scopes {
            let response = api.try_route(&route, &api.token_with(scope), USER);
            // A request that lacks a value does not reach the handler, and proves
            // nothing about its checks.
            if !response.is_admitted() || response.text.contains("missing field") {
                faults.push(format!(
                    "{name} refuses {scope}: {} {}",
                    response.status, response.text
                ));
            }
            if route.method == "DELETE" {
                api.create_objects();
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
