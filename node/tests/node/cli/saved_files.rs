//! Files are read as editors, Windows and spreadsheets save them.

use muster_certificates::Certificate;
use muster_config::{CertificateFiles, SecretSource, tokens};
use openssl::pkey::PKey;
use openssl::symm::Cipher;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::*;

const FAST: &str = "[auth]\niterations = 4096\n";
const KEY: &str = "0123456789abcdef0123456789abcdef";

/// A text as Notepad saves it, in UTF-8 and in UTF-16.
fn from_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into(), wide]
}

fn save(scene: &Scene, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = scene.folder.path().join(name);
    std::fs::write(&path, content).unwrap();
    crate::make_private(&path);
    path
}

#[test]
fn each_form_of_a_list_has_the_same_password() {
    let scene = Scene::new(FAST);
    let [marked, wide] = from_windows("Users;\n\nPassword;Address\nsüß x;ann@capulet.lit\n");
    let password = save(&scene, "password", &from_windows("süß x\nmore")[1]);
    let add = ["user", "add", "ann@capulet.lit", "--password-file"];
    scene.says(&[&add[..], &[text(&password)]].concat(), "");

    // An import fails if it has another password for an account.
    for list in [&marked, &wide, "ann@capulet.lit    süß x \r".as_bytes()] {
        scene.says(&["user", "import", text(&save(&scene, "list", list))], "");
    }

    let node = scene.run();
    let address = scene.config().admin_listener().unwrap().address;
    let token = std::fs::read_to_string(scene.config().admin_token_file()).unwrap();
    let answer = http_client()
        .post(format!("http://{address}/api/v1/accounts/import"))
        .header("authorization", format!("Bearer {token}"))
        .send(&wide[..]);
    assert_eq!(answer.unwrap().status().as_u16(), 200);
    node.stop().unwrap();
}

#[test]
fn an_unclear_list_or_password_changes_nothing() {
    let scene = Scene::new(FAST);
    for (second, cause) in [
        (&b"bob@capulet.lit hidden\xe9"[..], "line 2 is not UTF-8"),
        (b"bob@capulet.lit\thidden\tBob", "line 2 has a further"),
        (b"bob@capulet.lit hidden   Bob", "line 2 has a further"),
        (b"bob@capulet.lit | hidden", "line 2 has a sign"),
        (b"hidden bob@capulet.lit", "line 2 has no address"),
        (b"bob@capulet.lit ", "line 2 has no password"),
    ] {
        let list = save(&scene, "list", [b"ann@capulet.lit x\n", second].concat());
        let (_, words) = scene.refuses(&["user", "import", text(&list)], "");
        assert!(
            words.contains(cause) && !words.contains("hidden"),
            "{words}"
        );
    }

    let (_, words) = scene.refuses(&["user", "add", "ann@capulet.lit"], "secret \r\n");
    assert!(words.contains("white space"), "{words}");
    assert_eq!(scene.says(&["user", "list"], ""), "");
}

#[test]
fn a_byte_order_mark_is_no_part_of_settings_and_secrets() {
    let scene = Scene::new("");
    let settings = std::fs::read_to_string(&scene.config).unwrap();
    for content in from_windows(&settings) {
        save(&scene, "muster.toml", content);
        assert_eq!(scene.config().domain_names(), ["capulet.lit"]);
    }

    for content in from_windows(KEY) {
        let file = SecretSource::from(save(&scene, "secret", &content));
        for source in [file, SecretSource::Value(content)] {
            assert_eq!(source.read().unwrap(), KEY.as_bytes());
        }
    }
    let binary = SecretSource::Value(vec![0xe9, 0, 0xff, 0xfe]);
    assert_eq!(binary.read().unwrap(), [0xe9, 0, 0xff, 0xfe]);

    for content in from_windows(&format!("billing read {KEY}\n")) {
        let found = tokens::find(&save(&scene, "tokens", content), KEY);
        assert_eq!(found.unwrap().0, "billing");
    }
}

#[test]
fn the_server_secret_keeps_each_byte() {
    let scene = Scene::new("[auth]\nsecret_file = 'secret'\n");
    for content in from_windows(&KEY[..14]) {
        save(&scene, "secret", &content);
        let secret = muster_base::secrets::server_secret(&scene.config()).unwrap();
        assert_eq!(secret.keys[0].0, content);
    }
    let check = scene.muster(&["check"], "");
    let words = String::from_utf8([check.stdout, check.stderr].concat()).unwrap();
    assert!(words.contains("byte order mark"), "{words}");

    for content in from_windows(&format!("use {KEY}\nlogin {KEY}\n")) {
        save(&scene, "secret", content);
        let error = Config::load(&scene.config).err().unwrap().to_string();
        assert!(error.contains("byte order mark"), "{error}");
    }
}

/// The certificates of a server, its issuer and the root, and the key of the server.
fn chain() -> ([String; 3], String) {
    let params = |name: &str, is_ca| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        params
    };
    let authority = |name| params(name, IsCa::Ca(BasicConstraints::Unconstrained));
    let new_key = || KeyPair::generate().unwrap();

    let root = CertifiedIssuer::self_signed(authority("root"), new_key()).unwrap();
    let middle = CertifiedIssuer::signed_by(authority("middle"), new_key(), &root).unwrap();
    let key = new_key();
    let leaf = params("capulet.lit", IsCa::NoCa).signed_by(&key, &middle);
    (
        [leaf.unwrap().pem(), middle.pem(), root.pem()],
        key.serialize_pem(),
    )
}

#[test]
fn a_chain_can_have_any_order() {
    let scene = Scene::new("[tls]\ncertificate = 'chain'\nkey = 'key'\n");
    let (chain, key) = chain();
    for order in [[2, 1, 0], [0, 2, 1], [1, 0, 2]] {
        let pem = order.map(|index| chain[index].as_str()).concat();
        let files = CertificateFiles {
            certificate: save(&scene, "chain", &from_windows(&pem)[1]),
            key: save(&scene, "key", &from_windows(&key)[1]),
        };
        scene.config();

        let uploaded = Certificate::from_upload((pem + &key).as_bytes());
        for read in [Certificate::read(&files).unwrap(), uploaded.unwrap()] {
            let served = std::iter::once(&read.leaf).chain(&read.intermediates);
            let served = served.flat_map(|it| it.to_pem().unwrap());
            assert_eq!(Vec::from_iter(served), chain.concat().as_bytes());
        }
    }
}

#[test]
fn an_unusable_certificate_or_key_gets_its_cause() {
    let scene = Scene::new("[tls]\ncertificate = 'chain'\nkey = 'key'\n");
    let ([leaf, middle, _], key) = chain();
    let joined = format!("{}{middle}", leaf.trim_end());
    let encrypted = PKey::private_key_from_pem(key.as_bytes())
        .and_then(|it| it.private_key_to_pem_pkcs8_passphrase(Cipher::aes_128_cbc(), b"phrase"))
        .unwrap();

    for (chain, key, cause) in [
        (&joined, key.as_bytes(), "line end"),
        (&leaf, &encrypted[..], "is encrypted"),
        (&middle, key.as_bytes(), "is not the key of"),
    ] {
        save(&scene, "chain", chain);
        save(&scene, "key", key);
        let (_, words) = scene.refuses(&["check"], "");
        assert!(words.contains(cause), "{words}");
    }
}
