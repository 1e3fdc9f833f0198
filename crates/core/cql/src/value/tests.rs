use super::*;
use proptest::prelude::*;

fn long_number() -> impl Strategy<Value = String> {
    prop_oneof![any::<i64>().prop_map(|n| n.to_string()), "-?[1-9][0-9]{0,80}", "[0-9]{1200,1230}"]
}

fn decimal() -> impl Strategy<Value = String> {
    let exponent = prop_oneof![-50i32..50, -2_000_000_000..2_000_000_000];
    (long_number(), "[0-9]{0,3}", prop::option::of(exponent)).prop_map(|(whole, fraction, exponent)| {
        let point = if fraction.is_empty() { "" } else { "." };
        let exponent = exponent.map_or(String::new(), |n| format!("e{n}"));
        format!("{whole}{point}{fraction}{exponent}")
    })
}

/// Generates a value of any type, as a user might write it.
fn written() -> impl Strategy<Value = (ColumnType, Literal)> {
    use ColumnType as Type;
    let number = |value_type: Type| move |text: String| (value_type.clone(), Literal::number(text));
    let text = |value_type: Type| move |text: String| (value_type.clone(), Literal::Text(text));
    let integer = |value_type: Type| move |n: i64| (value_type.clone(), Literal::Integer(n.into()));
    let times = prop_oneof![
        any::<i64>().prop_map(|n| (Type::Timestamp, Literal::Integer((n % 60_000_000_000_000).into()))),
        (0..86_400_000_000_000i64).prop_map(integer(Type::Time)),
        "[0-9]{3}[1-9]-(0[1-9]|1[012])-(0[1-9]|1[0-9]|2[0-8])".prop_map(text(Type::Date)),
    ];
    let numbers = prop_oneof![
        any::<i64>().prop_map(integer(Type::Bigint)),
        any::<i32>().prop_map(i64::from).prop_map(integer(Type::Int)),
        any::<i16>().prop_map(i64::from).prop_map(integer(Type::Smallint)),
        any::<i8>().prop_map(i64::from).prop_map(integer(Type::Tinyint)),
        any::<f64>().prop_map(|x| (Type::Double, x.into())),
        any::<f32>().prop_map(|x| (Type::Float, x.into())),
        long_number().prop_map(number(Type::Varint)),
        decimal().prop_map(number(Type::Decimal)),
    ];
    let others = prop_oneof![
        any::<String>().prop_map(text(Type::Text)),
        "[ -~\n]{0,20}".prop_map(text(Type::Ascii)),
        any::<Vec<u8>>().prop_map(|b| (Type::Blob, Literal::Blob(b))),
        any::<bool>().prop_map(|b| (Type::Boolean, Literal::Boolean(b))),
        any::<u128>().prop_map(|id| (Type::Uuid, Literal::Uuid(Uuid::from_u128(id)))),
        any::<u128>().prop_map(|id| {
            let id = uuid::Builder::from_u128(id).with_version(Version::Mac).into_uuid();
            (Type::Timeuuid, Literal::Uuid(id))
        }),
        any::<u32>().prop_map(|a| IpAddr::V4(a.into()).to_string()).prop_map(text(Type::Inet)),
        any::<u128>().prop_map(|a| IpAddr::V6(a.into()).to_string()).prop_map(text(Type::Inet)),
    ];
    prop_oneof![times, numbers, others]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn values_round_trip_through_bytes_text_and_binding((value_type, literal) in written()) {
        let bytes = value_bytes(&value_type, literal.clone()).unwrap();
        let shown = value_literal(&value_type, &bytes).unwrap();
        prop_assert_eq!(value_bytes(&value_type, shown.clone()).unwrap(), bytes.clone(), "{}", shown);
        let text = value_text(&value_type, &bytes);
        let back = value_literal_from_text(&value_type, &text).unwrap();
        prop_assert_eq!(&back, &shown, "{}", text);
        prop_assert_eq!(validate(&value_type, &bytes).unwrap(), bytes);
        let statement = crate::parse(&format!("SELECT {shown} FROM t")).unwrap();
        let crate::Statement::Select(select) = statement else { panic!() };
        prop_assert_eq!(&select.items[0].term, &shown.into());
    }

    #[test]
    fn bound_varint_is_stored_in_canonical_form(n: i64, longer in 0usize..20) {
        let fill = if n < 0 { 0xff } else { 0 };
        let bound_bytes = [vec![fill; longer], n.to_be_bytes().to_vec()].concat();
        let stored = validate(&ColumnType::Varint, &bound_bytes.into()).unwrap();
        prop_assert_eq!(&stored, &value_bytes(&ColumnType::Varint, Literal::Integer(n.into())).unwrap());
        prop_assert!(stored.len() <= 8);
    }

    #[test]
    fn arbitrary_bytes_can_be_formatted_and_bound(bytes in prop::collection::vec(any::<u8>(), 0..20)) {
        let bytes = Bytes::from(bytes);
        for value_type in ColumnType::SCALARS.iter().take(18) {
            let text = value_text(value_type, &bytes);
            prop_assert!(bytes.is_empty() || !text.is_empty());
            if let Ok(stored) = validate(value_type, &bytes) {
                // Every accepted value must round-trip through its text form.
                let literal = value_literal_from_text(value_type, &value_text(value_type, &stored)).unwrap();
                prop_assert_eq!(value_bytes(value_type, literal).unwrap(), stored);
            }
        }
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "[-+0-9.eE:TZ ]{0,30}|.{0,20}") {
        for value_type in ColumnType::SCALARS.iter().take(18) {
            if let Ok(literal) = value_literal_from_text(value_type, &text) {
                value_bytes(value_type, literal).unwrap();
            }
        }
    }
}

/// Checks each type's stored bytes against the native protocol encoding, and its text form.
#[test]
fn encodings_match_the_native_protocol() {
    let check = |value_type, written: &str, stored: &[u8], shown: &str| {
        let literal = match value_literal_from_text(value_type, written) {
            Ok(literal) => literal,
            Err(error) => panic!("{written}: {error}"),
        };
        let bytes = value_bytes(value_type, literal).unwrap();
        assert_eq!((bytes.as_ref(), &*value_text(value_type, &bytes)), (stored, shown), "{written}");
    };
    use ColumnType::*;
    check(&Int, "-2", &[0xff, 0xff, 0xff, 0xfe], "-2");
    check(&Smallint, "258", &[1, 2], "258");
    check(&Tinyint, "-128", &[0x80], "-128");
    check(&Float, "0.1", &0.1_f32.to_be_bytes(), "0.1");
    // The examples of section 6.17 of the specification.
    check(&Varint, "0", &[0], "0");
    check(&Varint, "127", &[0x7f], "127");
    check(&Varint, "128", &[0, 0x80], "128");
    check(&Varint, "-128", &[0x80], "-128");
    check(&Varint, "-129", &[0xff, 0x7f], "-129");
    check(&Decimal, "1.10", &[0, 0, 0, 2, 110], "1.10");
    check(&Decimal, "-5e3", &[0xff, 0xff, 0xff, 0xfd, 0xfb], "-5E+3");
    check(&Decimal, "0.0000001", &[0, 0, 0, 7, 1], "1E-7");
    check(&Decimal, "0.000001", &[0, 0, 0, 6, 1], "0.000001");
    check(&Date, "1970-01-01", &[0x80, 0, 0, 0], "1970-01-01");
    check(&Date, "1969-12-31", &[0x7f, 0xff, 0xff, 0xff], "1969-12-31");
    check(&Time, "0:00:00.000000001", &[0, 0, 0, 0, 0, 0, 0, 1], "00:00:00.000000001");
    check(&Time, "9:30", &34_200_000_000_000_i64.to_be_bytes(), "09:30:00");
    check(&Inet, "127.0.0.1", &[127, 0, 0, 1], "127.0.0.1");
    check(
        &Inet,
        "::ffff:127.0.0.1",
        &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 127, 0, 0, 1],
        "::ffff:127.0.0.1",
    );
    check(&Inet, "::1", &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], "::1");
    for (written, millis, shown) in [
        ("1970-01-01", 0, "1970-01-01T00:00:00.000Z"),
        ("1970-01-01 00:00", 0, "1970-01-01T00:00:00.000Z"),
        ("1970-01-01T01:00:00.123+0100", 123, "1970-01-01T00:00:00.123Z"),
        ("1969-12-31 23:59:59.999Z", -1, "1969-12-31T23:59:59.999Z"),
        ("1970-01-01 00:00:00.001000+00:00", 1, "1970-01-01T00:00:00.001Z"),
        ("1798113600123", 1_798_113_600_123, "2026-12-24T12:00:00.123Z"),
        ("5", 5, "1970-01-01T00:00:00.005Z"),
        ("1970-1-1 0:0:1.0019 UTC", 1001, "1970-01-01T00:00:01.001Z"),
        ("1970-01-01-0100", 3_600_000, "1970-01-01T01:00:00.000Z"),
        ("9223372036854775807", i64::MAX, "+292278994-08-17T07:12:55.807Z"),
        ("0001-01-01", -62_135_596_800_000, "0001-01-01T00:00:00.000Z"),
        ("9999-12-31T23:59:59.999", 253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
    ] {
        check(&Timestamp, written, &i64::to_be_bytes(millis), shown);
    }
}

#[test]
fn type_errors_state_the_expected_type() {
    let check = |value_type, literal, message: &str| {
        assert_eq!(value_bytes(value_type, literal), Err(TypeError(message.into())));
    };
    let text = |text: &str| Literal::Text(text.to_owned());
    check(&ColumnType::Text, Literal::Integer(5), "expected a string such as 'abc', found an integer 5");
    check(&ColumnType::Bigint, text("x"), "expected an integer such as 42, found a string");
    check(&ColumnType::Int, 1.5.into(), "expected an integer such as 42, found a decimal number 1.5");
    check(&ColumnType::Boolean, Literal::Null, "expected true or false, found null");
    let large = Literal::Integer(1 << 64);
    check(
        &ColumnType::Bigint,
        large,
        "18446744073709551616 is out of range for a bigint (-2^63 to 2^63 - 1)",
    );
    check(&ColumnType::Tinyint, Literal::Integer(128), "128 is out of range for a tinyint (-2^7 to 2^7 - 1)");
    check(&ColumnType::Float, Literal::number("1e39".into()), "1e39 is too large for a float");
    check(
        &ColumnType::Date,
        text("24.12.2026"),
        "expected a date such as '2026-12-24', found \"24.12.2026\"",
    );
    check(
        &ColumnType::Timestamp,
        text("2026-12-24 10:00 CET"),
        "named time zones other than UTC are not supported: replace \"CET\" with an offset such as +0100",
    );
    for value_type in [ColumnType::Varint, ColumnType::Decimal] {
        let error = value_bytes(&value_type, Literal::number("9".repeat(3000))).unwrap_err().0;
        assert_eq!(error, "number too large: 3000 digits, the maximum is 513 bytes (about 1236 digits)");
    }
    for (value_type, wrong) in [
        (ColumnType::Timestamp, "yesterday"),
        (ColumnType::Timestamp, "2026-12"),
        (ColumnType::Timestamp, "2026-02-30"),
        (ColumnType::Timestamp, "10000-01-01"),
        (ColumnType::Timestamp, "2026-12-24T10:00[Europe/Berlin]"),
        (ColumnType::Timestamp, "9999999999999999999"),
        (ColumnType::Date, "2026-1-1"),
        (ColumnType::Date, "2026-12-24T10:00"),
        (ColumnType::Time, "24:00"),
        (ColumnType::Time, "2026-12-24T10:00"),
        (ColumnType::Inet, "localhost"),
        (ColumnType::Ascii, "é"),
        (ColumnType::Timeuuid, "550e8400-e29b-41d4-a716-446655440000"),
        (ColumnType::Varint, "1_000"),
        (ColumnType::Decimal, "1.5; DROP TABLE t"),
        (ColumnType::Decimal, "1e99999999999"),
    ] {
        assert!(value_literal_from_text(&value_type, wrong).is_err(), "{wrong}");
    }
}

#[test]
fn invalid_bound_values_are_rejected() {
    let check = |value_type, bytes: &[u8], message: &str| {
        assert_eq!(validate(value_type, &Bytes::copy_from_slice(bytes)), Err(TypeError(message.into())));
    };
    check(
        &ColumnType::Time,
        &86_400_000_000_000_i64.to_be_bytes(),
        "the 8-byte bound value is not a valid time of day: nanoseconds since midnight must be less than \
         86400000000000",
    );
    let hint = "bind a value of the type reported by PREPARE";
    check(&ColumnType::Int, &[0; 3], &format!("the 3-byte bound value is not a valid int: {hint}"));
    check(&ColumnType::Date, &[], &format!("the 0-byte bound value is not a valid date: {hint}"));
    check(
        &ColumnType::Varint,
        &[1; 514],
        "the 514-byte bound value is not a valid varint: a number can have at most 513 bytes",
    );
}
