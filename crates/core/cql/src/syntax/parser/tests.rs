mod errors;

use super::*;
use crate::syntax::name::TableName;
use crate::syntax::statement::*;
use crate::syntax::term::{Selector, Term};
use crate::syntax::type_name::TypeName;
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::ColumnType;
use dunlin_types::schema::SortOrder;
use dunlin_types::schema::role::{Permission, Resource, Secret};
use dunlin_types::{Consistency, Durability};
use proptest::prelude::*;
use std::time::Duration;
use uuid::Uuid;

fn name() -> BoxedStrategy<String> {
    prop_oneof![
        "[a-z_][a-z0-9_]{0,6}",
        "[a-zA-Z0-9 .\"é;]{1,6}",
        Just("table".to_owned()),
        "count|json|distinct|as|per|token"
    ]
    .boxed()
}

fn table() -> BoxedStrategy<TableName> {
    (prop::option::of(name()), name()).prop_map(|(keyspace, table)| TableName { keyspace, table }).boxed()
}

fn text() -> BoxedStrategy<String> {
    prop_oneof!["[a-z'$;é\n\\\\-]{0,10}", any::<String>()].boxed()
}

fn literal() -> BoxedStrategy<Literal> {
    prop_oneof![
        text().prop_map(Literal::Text),
        prop::collection::vec(any::<u8>(), 0..9).prop_map(Literal::Blob),
        any::<i64>().prop_map(|n| Literal::Integer(n.into())),
        prop_oneof![prop::num::f64::NORMAL, Just(f64::INFINITY), Just(f64::NEG_INFINITY), Just(-0.0)]
            .prop_map(Literal::from),
        "-?[1-9][0-9]{39,60}|-?[0-9]{1,30}[.][0-9]{1,30}(E[+-]?[0-9]{1,9})?".prop_map(Literal::Number),
        any::<bool>().prop_map(Literal::Boolean),
        any::<u128>().prop_map(|id| Literal::Uuid(Uuid::from_u128(id))),
        Just(Literal::Null),
    ]
    .boxed()
}

/// Generates a column value: a literal or a function call.
fn value() -> BoxedStrategy<Term> {
    let arguments = prop::collection::vec(literal().prop_map(Term::Literal), 0..3);
    let call = ("now|todate|token", arguments).prop_map(|(name, arguments)| Term::Call { name, arguments });
    prop_oneof![4 => literal().prop_map(Term::Literal), 1 => call].boxed()
}

fn using() -> BoxedStrategy<UsingOptions> {
    let some = |strategy: BoxedStrategy<String>| prop::option::weighted(0.3, strategy);
    (
        prop::option::weighted(0.3, prop::sample::select(&Consistency::ALL[..])),
        prop::option::weighted(0.3, any::<i32>().prop_map(i128::from)),
        some(text().boxed()),
        some(text().boxed()),
        prop::option::weighted(0.3, any::<u64>().prop_map(i128::from)),
        prop::option::weighted(0.3, any::<u32>().prop_map(|us| Duration::from_micros(us.into()))),
        prop::option::weighted(0.3, any::<bool>()),
        prop::option::weighted(0.3, any::<u128>().prop_map(Uuid::from_u128)),
        some(text().boxed()),
    )
        .prop_map(|(consistency, ttl_s, context, after, timestamp_us, timeout, synced, request, page)| {
            UsingOptions {
                consistency,
                serial: consistency.and_then(Consistency::serial),
                is_strict: synced == Some(true),
                ttl_s: ttl_s.map(Bindable::Given),
                context: context.map(Bindable::Given),
                after: after.map(Bindable::Given),
                timestamp_us: timestamp_us.map(Bindable::Given),
                timeout,
                durability: synced
                    .map(|synced| if synced { Durability::Synced } else { Durability::Buffered }),
                request: request.map(Bindable::Given),
                since: timeout.map(|_| Bindable::Given(page.clone().map_or(Since::Now, Since::Token))),
                wait: timeout.map(|timeout| Bindable::Given(timeout * 2)),
                page: page.map(Bindable::Given),
            }
        })
        .boxed()
}

fn comparison() -> impl Strategy<Value = Comparison> {
    prop::sample::select(&Comparison::ALL[..])
}

fn predicate(value: BoxedStrategy<Term>) -> impl Strategy<Value = Predicate> {
    prop_oneof![
        (comparison(), value.clone()).prop_map(|(operator, value)| Predicate::Compare(operator, value)),
        prop::collection::vec(value, 0..3).prop_map(|values| Predicate::In(Bindable::Given(values))),
    ]
}

fn relations(min: usize) -> BoxedStrategy<Vec<Relation>> {
    let names = || prop::collection::vec(name(), 1..3);
    let tuple = prop::collection::vec(value(), 1..3).prop_map(Term::Tuple).boxed();
    let element = prop_oneof![
        value().prop_map(PartPredicate::Contains),
        value().prop_map(PartPredicate::ContainsKey),
        value().prop_map(PartPredicate::Like),
        (value(), value()).prop_map(|(key, value)| PartPredicate::Entry(key, value)),
    ];
    let relation = prop_oneof![
        (name(), predicate(value())).prop_map(|(name, predicate)| Relation::Column(name, predicate)),
        (name(), prop::collection::vec(value(), 0..3))
            .prop_map(|(name, values)| Relation::Column(name, Predicate::NotIn(Bindable::Given(values)))),
        (name(), element).prop_map(|(name, predicate)| Relation::Part(name, predicate)),
        (names(), predicate(tuple)).prop_map(|(names, predicate)| Relation::Columns(names, predicate)),
        (names(), comparison(), value()).prop_map(|(key, operator, to)| Relation::Token(key, operator, to)),
    ];
    prop::collection::vec(relation, min..3).boxed()
}

fn write() -> BoxedStrategy<WriteStatement> {
    let cells = || prop::collection::btree_map(name(), value(), 1..4).prop_map(Vec::from_iter);
    let part = || prop_oneof![value().prop_map(ColumnPart::Element), name().prop_map(ColumnPart::Field)];
    let update = prop_oneof![
        value().prop_map(ColumnUpdate::Set),
        value().prop_map(ColumnUpdate::Add),
        value().prop_map(ColumnUpdate::Subtract),
        value().prop_map(ColumnUpdate::Prepend),
        (part(), value()).prop_map(|(part, value)| ColumnUpdate::SetPart(part, value)),
        (value(), value()).prop_map(|(key, value)| ColumnUpdate::AddToPart(ColumnPart::Element(key), value)),
    ];
    let action = prop_oneof![
        cells().prop_map(|cells| {
            let (columns, values) = cells.into_iter().unzip();
            WriteAction::Insert { columns, values }
        }),
        (text().prop_map(Bindable::Given), any::<bool>())
            .prop_map(|(document, default_unset)| WriteAction::InsertJson { document, default_unset }),
        (prop::collection::btree_map(name(), update, 1..4).prop_map(Vec::from_iter), relations(1))
            .prop_map(|(assignments, relations)| WriteAction::Update { assignments, relations }),
        (prop::collection::vec((name(), prop::option::of(part())), 0..3), relations(1))
            .prop_map(|(columns, relations)| WriteAction::Delete { columns, relations }),
    ];
    let condition = prop_oneof![
        (prop::option::of(part()), value().prop_map(IfPredicate::NotEqual)),
        (prop::option::of(part()), predicate(value()).prop_map(IfPredicate::Value)),
        (Just(None), value().prop_map(IfPredicate::Contains)),
        (Just(None), value().prop_map(IfPredicate::ContainsKey)),
    ];
    let column = prop_oneof![name(), Just("exists".to_owned())];
    let condition =
        (column, condition).prop_map(|(column, (part, predicate))| IfCondition { column, part, predicate });
    (table(), action, prop::option::of(prop::collection::vec(condition, 0..3)), using())
        .prop_map(|(table, action, conditions, mut using)| {
            let condition = conditions.map(|conditions| match action {
                WriteAction::Insert { .. } | WriteAction::InsertJson { .. } => IfClause::NotExists,
                _ if conditions.is_empty() => IfClause::Exists,
                _ => IfClause::Columns(conditions),
            });
            using.ttl_s.take_if(|_| matches!(action, WriteAction::Delete { .. }));
            WriteStatement { table, action, condition, using }
        })
        .boxed()
}

fn select() -> BoxedStrategy<SelectStatement> {
    let term = prop_oneof![name().prop_map(Term::Column), value(), Just(Term::CountRows)];
    let item = (term, prop::option::of(name())).prop_map(|(term, alias)| Selector { term, alias });
    let direction = prop::sample::select(&[SortOrder::Ascending, SortOrder::Descending][..]);
    let order = (name(), prop::option::of(value()), direction)
        .prop_map(|(column, ann_of, direction)| OrderItem { column, ann_of, direction });
    let order = prop::collection::vec(order, 0..3);
    let by = (prop::collection::vec(name().prop_map(Term::Column), 0..3), order);
    let limits = any::<[Option<i128>; 2]>().prop_map(|limits| limits.map(|limit| limit.map(Bindable::Given)));
    (prop::collection::vec(item, 0..4), table(), relations(0), by, limits, any::<[bool; 3]>(), using())
        .prop_map(
            |(items, table, relations, (group_by, order), [per_partition_limit, limit], flags, using)| {
                let [json, distinct, allow_filtering] = flags;
                SelectStatement {
                    json,
                    distinct,
                    items,
                    table,
                    relations,
                    group_by,
                    order,
                    per_partition_limit,
                    limit,
                    allow_filtering,
                    using,
                }
            },
        )
        .boxed()
}

fn options(min: usize) -> BoxedStrategy<Vec<WithOption>> {
    let map = prop::collection::vec((literal(), literal()), 0..3).prop_map(OptionValue::Map);
    let value = prop_oneof![literal().prop_map(OptionValue::Literal), map];
    prop::collection::vec((name(), value).prop_map(|(name, value)| WithOption { name, value }), min..3)
        .boxed()
}

fn type_name() -> BoxedStrategy<TypeName> {
    let scalar = prop::sample::select(ColumnType::SCALARS.to_vec()).prop_map(TypeName::Scalar);
    let nest = |inner: BoxedStrategy<TypeName>| {
        prop_oneof![
            inner.clone().prop_map(|ty| TypeName::Frozen(TypeName::Set(ty.into()).into())),
            inner.clone().prop_map(|ty| TypeName::Vector(TypeName::List(ty.into()).into(), 3)),
            (inner.clone(), inner.clone()).prop_map(|(key, value)| TypeName::Map(key.into(), value.into())),
            prop::collection::vec(inner, 1..3).prop_map(TypeName::Tuple),
        ]
    };
    prop_oneof![scalar, table().prop_map(TypeName::User)].prop_recursive(3, 8, 2, nest).boxed()
}

fn column() -> BoxedStrategy<ColumnDeclaration> {
    (name(), type_name(), any::<bool>())
        .prop_map(|(name, type_name, is_static)| ColumnDeclaration { name, type_name, is_static })
        .boxed()
}

fn create_table() -> BoxedStrategy<CreateTable> {
    use dunlin_types::schema::SortOrder;
    use prop::collection::vec;
    let key = (vec(name(), 1..3), vec(name(), 0..3))
        .prop_map(|(partition, clustering)| PrimaryKey { partition, clustering });
    let order = (name(), prop_oneof![Just(SortOrder::Ascending), Just(SortOrder::Descending)]);
    (any::<bool>(), table(), vec(column(), 1..4), vec(key, 0..3), vec(order, 0..3), options(0))
        .prop_map(|(is_compact, table, columns, primary_keys, clustering_order, options)| CreateTable {
            table,
            columns,
            primary_keys,
            is_compact,
            clustering_order,
            options,
        })
        .boxed()
}

fn alteration() -> BoxedStrategy<TableAlteration> {
    use prop::collection::vec;
    prop_oneof![
        options(1).prop_map(TableAlteration::Options),
        (any::<bool>(), vec(column(), 1..3))
            .prop_map(|(if_not_exists, columns)| TableAlteration::Add { if_not_exists, columns }),
        (any::<bool>(), vec(name(), 1..3), prop::option::of(0..9_i128)).prop_map(
            |(if_exists, columns, timestamp_us)| TableAlteration::Drop { if_exists, columns, timestamp_us }
        ),
        (any::<bool>(), vec((name(), name()), 1..3))
            .prop_map(|(if_exists, columns)| TableAlteration::Rename { if_exists, columns }),
    ]
    .boxed()
}

fn definition() -> BoxedStrategy<Statement> {
    use SchemaStatement as Ddl;
    let statement = prop_oneof![
        (name(), options(1)).prop_map(|(name, options)| Ddl::CreateKeyspace(name, options)),
        (name(), options(1)).prop_map(|(name, options)| Ddl::AlterKeyspace(name, options)),
        name().prop_map(Ddl::DropKeyspace),
        create_table().prop_map(Ddl::CreateTable),
        (table(), alteration()).prop_map(|(table, alteration)| Ddl::AlterTable(table, alteration)),
        table().prop_map(Ddl::DropTable),
        table().prop_map(Ddl::DropIndex),
        table().prop_map(|name| Ddl::DropUnsupported { kind: "MATERIALIZED VIEW", name }),
        table().prop_map(Ddl::Truncate),
    ];
    (statement, any::<bool>())
        .prop_map(|(statement, if_needed)| {
            let if_needed = match statement {
                Ddl::DropUnsupported { .. } => true,
                Ddl::Truncate(_) => false,
                _ => if_needed,
            };
            Statement::Schema { statement, if_needed }
        })
        .boxed()
}

fn role() -> BoxedStrategy<Statement> {
    let permissions = || prop::sample::subsequence(&Permission::ALL[..], 1..=Permission::ALL.len());
    let resource = || {
        prop_oneof![
            Just(Resource::AllKeyspaces),
            name().prop_map(Resource::Keyspace),
            name().prop_map(Resource::AllTables),
            table().prop_map(|name| Resource::Table(name.keyspace.unwrap_or_default(), name.table)),
            Just(Resource::AllRoles),
            name().prop_map(Resource::Role),
        ]
    };
    let of = || prop::option::of(name());
    prop_oneof![
        (any::<[bool; 2]>(), name(), options(0)).prop_map(|([is_new, if_needed], name, options)| {
            RoleStatement::Set { is_new, if_needed, name, options }
        }),
        (any::<bool>(), name()).prop_map(|(if_exists, name)| RoleStatement::Drop { if_exists, name }),
        (any::<bool>(), permissions(), resource(), name()).prop_map(|(is_grant, permissions, on, role)| {
            RoleStatement::Grant(PermissionGrant { is_grant, permissions, on, role })
        }),
        (any::<bool>(), name(), name()).prop_map(|(is_grant, role, member)| {
            RoleStatement::Membership(RoleGrant { is_grant, role, member })
        }),
        (of(), any::<bool>())
            .prop_map(|(of, is_recursive)| RoleStatement::List(RoleListing::Roles { of, is_recursive })),
        Just(RoleStatement::List(RoleListing::Users)),
        (permissions(), prop::option::of(resource()), of(), any::<bool>()).prop_map(
            |(permissions, on, of, is_recursive)| {
                RoleStatement::List(RoleListing::Permissions { permissions, on, of, is_recursive })
            }
        ),
    ]
    .prop_map(Statement::Role)
    .boxed()
}

fn session() -> BoxedStrategy<Statement> {
    let describe = prop_oneof![
        Just(DescribeStatement::Keyspaces),
        Just(DescribeStatement::Tables),
        Just(DescribeStatement::Cluster),
        Just(DescribeStatement::Schema),
        (any::<i64>(), prop::option::of(name()))
            .prop_map(|(token, keyspace)| DescribeStatement::Replicas { token: token.into(), keyspace }),
        Just(DescribeStatement::Unsupported("FUNCTIONS")),
        table().prop_map(DescribeStatement::Type),
        table().prop_map(DescribeStatement::Named),
        (prop::option::of(name()), any::<bool>())
            .prop_map(|(name, only)| DescribeStatement::Keyspace { name, only }),
        table().prop_map(DescribeStatement::Table),
        table().prop_map(|table| DescribeStatement::WithInternals(DescribeStatement::Table(table).into())),
    ];
    let settings = prop_oneof![
        prop::option::of(prop::sample::select(&Consistency::ALL[..])).prop_map(SessionStatement::Consistency),
        prop::sample::select(&Consistency::ALL[..])
            .prop_map(|level| SessionStatement::SerialConsistency(level.serial())),
        any::<bool>().prop_map(SessionStatement::Tracing),
        Just(SessionStatement::ShowTracing),
        Just(SessionStatement::ShowPaging),
        prop::option::of(1u32..1000).prop_map(SessionStatement::Paging),
        (text(), text())
            .prop_map(|(user, password)| SessionStatement::Login { user, password: Secret(password) }),
        Just(SessionStatement::ShowSession),
        Just(SessionStatement::Quit),
    ];
    prop_oneof![
        1 => name().prop_map(|keyspace| Statement::Use { keyspace }),
        9 => settings.prop_map(Statement::Session),
        1 => describe.prop_map(Statement::Describe),
        1 => Just(Statement::ShowVersion),
        1 => select().prop_map(Statement::Explain),
        1 => prop::option::of("[a-z]{1,5}( [a-z]{1,5})?").prop_map(Statement::Help),
    ]
    .boxed()
}

fn statement() -> BoxedStrategy<Statement> {
    let kind = prop::sample::select(&[BatchKind::Logged, BatchKind::Unlogged, BatchKind::Counter][..]);
    let batch = (kind, using(), prop::collection::vec(write(), 0..3));
    prop_oneof![
        3 => definition(),
        1 => role(),
        2 => write().prop_map(Statement::Write),
        2 => select().prop_map(Statement::Select),
        1 => select().prop_map(Statement::Watch),
        1 => batch.prop_map(|(kind, using, writes)| Statement::Batch { kind, using, writes }),
        3 => session(),
    ]
    .boxed()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn a_printed_statement_parses_back(statement in statement()) {
        let text = statement.to_string();
        prop_assert_eq!(parse(&text), Ok(statement.clone()), "{}", text);
        // The splitter must find the same end of statement.
        let stream = format!("{text};QUIT;");
        let mut splitter = crate::Splitter::new();
        prop_assert_eq!(splitter.feed(stream.as_bytes()), Some(text.len() + 1), "{}", text);
        prop_assert_eq!(parse(&stream[..text.len() + 1]), Ok(statement));
    }

    /// Whitespace, byte order marks and comments between tokens affect neither the parser nor the splitter.
    #[test]
    fn whitespace_and_comments_between_tokens_are_ignored(
        statement in statement(),
        between in prop::collection::vec(
            prop::sample::select(&[" ", "\n", "\u{feff}", "\u{b}", "-- ;'\n", "// \"\n", "/* ;'$$ */", "/**/", "\r\n"][..]),
            1..20,
        ),
    ) {
        let text = statement.to_string();
        let (mut lexer, mut spaced) = (Lexer::new(&text), String::new());
        for between in between.iter().cycle() {
            // The space keeps a minus sign from merging with a following `--` comment.
            spaced.push(' ');
            spaced.push_str(between);
            let token = lexer.next_token().unwrap();
            if token.kind == TokenKind::End {
                break;
            }
            spaced.push_str(&text[token.start..token.end]);
        }
        prop_assert_eq!(parse(&spaced), Ok(statement), "{}", spaced);
        spaced.push(';');
        let mut splitter = crate::Splitter::new();
        prop_assert_eq!(splitter.feed(format!("{spaced}USE x;").as_bytes()), Some(spaced.len()), "{}", spaced);
    }

    #[test]
    fn mutated_statements_do_not_panic(statement in statement(), at: prop::sample::Index, with in any::<Option<char>>()) {
        let mut chars: Vec<char> = statement.to_string().chars().collect();
        let at = at.index(chars.len());
        match with {
            Some(c) => chars[at] = c,
            None => chars.truncate(at),
        }
        let text: String = chars.into_iter().collect();
        let _ = parse(&text);
        let _ = expected_at_end(&text);
    }

    #[test]
    fn random_token_sequences_do_not_panic(
        tokens in prop::collection::vec(prop::sample::select(&[
            "SELECT", "FROM", "WHERE", "kv", "=", "(", ")", ",", "'a'", "1", "TOKEN", "IN", "USING", "AND", "TTL",
            "INSERT", "INTO", "VALUES", "BEGIN", "BATCH", "APPLY", ";", "CREATE", "TABLE", "PRIMARY", "KEY", "WITH",
            "{", "}", ":", "<", ">", "*", "-", ".", "DESCRIBE", "HELP", "\"x\"",
        ][..]), 0..14),
    ) {
        let _ = parse(&tokens.join(" "));
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in any::<String>()) {
        let _ = parse(&text);
    }
}

#[test]
fn selection_from_a_column_named_like_a_modifier_survives_printing() {
    for text in [r#"SELECT "json"[1] FROM t"#, "SELECT json.a FROM t", "SELECT distinct.a FROM t"] {
        let statement = parse(text).unwrap();
        assert_eq!(parse(&statement.to_string()), Ok(statement), "{text}");
    }
}

#[test]
fn durations_keep_their_precision_when_printed() {
    for duration in ["2ms", "1500us", "500ns"] {
        let text = format!("WATCH * FROM t USING TIMEOUT {duration} AND WAIT {duration}");
        assert_eq!(parse(&text).unwrap().to_string(), text);
    }
}

#[test]
fn trailing_semicolons_are_ignored() {
    assert_eq!(parse("USE a;;").unwrap(), parse("USE a").unwrap());
}

#[test]
fn renewals_and_context_conditions_print_as_they_are_written() {
    for text in [
        "UPDATE t USING TTL 5 WHERE k = 1 IF EXISTS",
        "INSERT INTO t (k) VALUES (1) IF CONTEXT = 'a' USING TTL 5",
        "INSERT INTO t (k) VALUES (1) IF EXISTS USING TTL 5",
        "INSERT INTO t (k) VALUES (1) IF v != null AND w = 1 USING TTL 5",
        "DELETE FROM t WHERE k = 1 IF CONTEXT(v) = 'a'",
    ] {
        assert_eq!(parse(text).unwrap().to_string(), text);
    }
}
