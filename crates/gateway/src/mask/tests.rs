use super::*;
use crate::testing::check;
use base64::{Engine, prelude::BASE64_STANDARD};
use proptest::{collection::vec, prelude::*};

fn masked(secret: &str, text: &str) -> String {
    Arc::new(Mask::new([secret])).text(text)
}

fn spell(character: char, style: u8) -> String {
    let (code, bytes) = (u32::from(character), character.to_string().into_bytes());
    let units = character.encode_utf16(&mut [0; 2]).to_vec();
    match style {
        0 => bytes.iter().map(|byte| format!("%{byte:02X}")).collect(),
        1 => bytes.iter().map(|byte| format!("%25{byte:02x}")).collect(),
        2 => units.iter().map(|unit| format!("\\u{unit:04X}")).collect(),
        3 => units.iter().map(|unit| format!("\\\\u{unit:04x}")).collect(),
        4 => format!("&#{code};"),
        5 => format!("\\u0026#x{code:04X};"),
        _ => character.into(),
    }
}

#[test]
fn every_mix_of_spellings_is_masked_whatever_the_chunk_size() {
    let characters =
        vec((prop::sample::select(Vec::from_iter("aB3+/&%\\\" ;u#é😀".chars())), 0..9_u8), 6..20);
    check((characters, 1..40_usize), |(characters, size)| {
        let secret: String = characters.iter().map(|(character, _)| character).collect();
        let spelled: String = characters.iter().map(|(character, style)| spell(*character, *style)).collect();
        let text = format!("<{spelled}>");
        let expected = format!("<{MARKER}{}>", "*".repeat(spelled.len() - MARKER.len()));
        let mut stream = StreamMask::new(Arc::new(Mask::new([&*secret])));
        let mut output: Vec<u8> =
            text.as_bytes().chunks(size).flat_map(|chunk| stream.scan(chunk, false)).collect();
        output.extend(stream.scan(&[], true));
        assert_eq!(String::from_utf8_lossy(&output), expected, "{text}");
    });
}

#[test]
fn named_references_and_short_escapes_are_masked() {
    for text in ["a&sol;b&plus;c&amp;d+e", r"a\/b+c\u0026d e", r"a\\\/b%2bc&amp;amp;d%20e"] {
        assert!(masked("a/b+c&d e", text).bytes().skip(MARKER.len()).all(|byte| byte == b'*'), "{text}");
    }
}

#[test]
fn another_case_or_character_is_left_alone() {
    for text in ["Postgres:16", "POSTGRES", "postgre", "post&lt;res", "post\ngres"] {
        assert_eq!(masked("postgres", text), text);
    }
}

#[test]
fn the_marker_survives_decoding() {
    let secret = "hunter2!";
    for offset in 0..3 {
        let encoded = BASE64_STANDARD.encode(format!("{}{secret} end", " ".repeat(offset)));
        let output = masked(secret, &encoded);
        assert!(contains_mask(output.as_bytes()), "{output}");
        assert!(contains_mask(&BASE64_STANDARD.decode(output).unwrap()));
    }
    assert_eq!(masked(secret, &hex::encode_upper(secret.as_bytes())), hex::encode_upper(b"*rfmk***"));
}

#[test]
fn wrapped_base64_is_masked() {
    let secret = "correct horse battery staple";
    let encoded = BASE64_STANDARD.encode(format!("{}{secret}", " ".repeat(30)));
    for line_break in ["\n", "\r\n", "\\n"] {
        let text = format!("{}{line_break}{}", &encoded[..60], &encoded[60..]);
        assert!(!masked(secret, &text).contains(&encoded[62..72]), "{line_break:?}");
    }
}

#[test]
fn a_line_of_a_log_is_not_held_back() {
    let mut stream = StreamMask::new(Arc::new(Mask::new(["correct horse"])));
    // `Y` starts the secret's base64.
    assert_eq!(stream.scan(b"continue? Y\n", false), b"continue? Y\n");
}

#[test]
fn ambiguous_escapes_do_not_take_exponential_time() {
    let text = "\\".repeat(300);
    assert_eq!(masked(&("\\".repeat(60) + "!"), &text), text);
}

#[test]
fn ordinary_asterisks_are_not_a_mask() {
    assert!(!contains_mask(b"password: ****************"));
    assert!(contains_mask(b"state=%2Arfmk%2A%2A"));
}

#[test]
fn the_filter_skips_no_match_at_any_offset_of_binary_data() {
    let characters =
        vec((prop::sample::select(Vec::from_iter("aB3+/&%\\\"' ;-é😀".chars())), 0..30_u8), 6..40);
    check((characters, vec(any::<u8>(), 0..200), 1..300_usize), |(characters, noise, size)| {
        let secret: String = characters.iter().map(|(character, _)| character).collect();
        let spelled: String = characters.iter().map(|(character, style)| spell(*character, *style)).collect();
        let mask = Arc::new(Mask::new([&*secret]));
        for form in [spelled, hex::encode_upper(secret.as_bytes()), BASE64_STANDARD.encode(&secret)] {
            let body = [&noise, form.as_bytes(), &noise].concat();
            let mut stream = StreamMask::new(Arc::clone(&mask));
            body.chunks(size).for_each(|chunk| drop(stream.scan(chunk, false)));
            stream.scan(&[], true);
            assert!(mask.finds(&body) && stream.has_masked(), "{form}");
        }
        assert!(!mask.finds(&noise));
    });
}

#[test]
fn the_filter_knows_every_byte_of_an_escape() {
    for template in ["%4?", "\\?", "\\u004?", "&?a;", "&a?;", "&#?41;", "&a?", "%5C?", "?41"] {
        for byte in (0..=u8::MAX).filter(|byte| !spelling::alphabet().any(|known| known == *byte)) {
            let bytes = Vec::from_iter(template.bytes().map(|own| if own == b'?' { byte } else { own }));
            let escapes = Input::new(&bytes).readings(0).into_iter().skip(1).flatten();
            escapes.for_each(|(_, end)| assert!(!bytes[..end].contains(&byte), "{template} {byte}"));
        }
    }
}
