use super::*;
use crate::redis::resp::Version;

/// Answers `ECHO` with its words, and has a command for each other kind of reply.
fn fake(words: Vec<Bytes>, may_write: bool) -> Reply {
    match &words[0][..] {
        b"ECHO" => words.into_iter().skip(1).map(Reply::Bulk).collect(),
        b"SET" if may_write => Reply::OK,
        b"SET" => Reply::error("ERR read-only"),
        b"GET" => Reply::Null,
        b"HGETALL" => Reply::Map(vec![(Reply::bulk("f"), Reply::bulk("v"))]),
        b"MGET" => vec![Reply::bulk(vec![0; 1 << 20]); 100_000].into_iter().collect(),
        _ => Reply::error("WRONGTYPE no"),
    }
}

fn eval(scripts: &Scripts, source: &str) -> Result<Reply, Reply> {
    scripts.run(
        &scripts.load(source.as_bytes())?,
        [&["key".into()], &["a".into(), "7".into()]],
        fastrand::i32(..),
        &mut fake,
    )
}

/// The reply in RESP3, with spaces for line ends.
fn shown(reply: &Reply) -> String {
    let mut bytes = Vec::new();
    reply.encode(Version::Three, &mut bytes);
    String::from_utf8_lossy(&bytes).replace("\r\n", " ").trim_end().into()
}

/// Each answer is the whole reply, or the beginning of an error that keeps the script's writes.
#[track_caller]
fn assert_answers(cases: &[(&str, &str)]) {
    let scripts = Scripts::default();
    for (source, expected) in cases {
        let answer = shown(&eval(&scripts, source).unwrap_or_else(|error| panic!("{source}: {error:?}")));
        let is_met =
            if expected.starts_with('-') { answer.starts_with(expected) } else { answer == *expected };
        assert!(is_met, "{source}\n  gave {answer}\n  not {expected}");
    }
}

/// Each script ends at a limit, also if it tries to catch that, and the next script runs.
#[track_caller]
fn assert_stopped(reason: &str, sources: &[&str]) {
    let scripts = Scripts::default();
    for source in sources {
        let error = shown(&eval(&scripts, source).map(drop).expect_err(source));
        assert!(
            error.starts_with("-ERR the script ") && error.contains("nothing was written"),
            "{source}: {error}"
        );
        assert!(error.contains(reason), "{source}: {error}");
        assert_eq!(
            eval(&scripts, "return #string.rep(ARGV[1], 2^22)"),
            Ok(Reply::Integer(1 << 22)),
            "{source}"
        );
    }
}

#[test]
fn results_become_replies_as_in_redis() {
    assert_answers(&[
        ("return {KEYS[1], ARGV[2], #ARGV}", "*3 $3 key $1 7 :2"),
        ("return {1, {3.9, -3.9, true, false}, {ok='FINE'}, nil, 2}", "*3 :1 *4 :3 :-3 :1 _ +FINE"),
        ("return", "_"),
        ("return {{double=2}, {double=0.5}, {map={a=1}}, {set={a=1}}}", "*4 ,2 ,0.5 %1 $1 a :1 ~1 $1 a"),
        ("redis.setresp(3) return {true, false}", "*2 #t #f"),
        ("return setmetatable({}, {__index=function() return 1 end})", "*0"),
        ("return redis.error_reply('MY own')", "-MY own"),
        ("return redis.error_reply('word')", "-ERR word"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return tostring(0.1 + 0.2)", "$3 0.3"),
    ]);
}

#[test]
fn commands_and_their_replies_are_converted_as_in_redis() {
    assert_answers(&[
        ("return redis.call('ECHO', 1000 * 60, 10 / 4, 2^53)", "*3 $5 60000 $3 2.5 $16 9007199254740992"),
        ("return redis.call('ECHO', 1e30, 1e-7, 1e-6, -1/0)", "*4 $5 1e+30 $4 1e-7 $8 0.000001 $4 -inf"),
        ("return redis.call('SET').ok", "$2 OK"),
        ("redis.setresp(3) return {redis.call('GET') == nil, redis.call('HGETALL').map.f}", "*2 #t $1 v"),
        ("return {redis.call('GET') == false, redis.call('HGETALL')}", "*2 :1 *2 $1 f $1 v"),
        ("redis.call()", "-ERR Please specify at least one argument"),
        ("redis.call('ECHO', nil)", "-ERR Lua redis lib command arguments must be strings or integers"),
        ("#!lua flags=no-writes,allow-oom\nreturn redis.call('SET')", "-ERR read-only"),
        ("#!lua\nreturn redis.call('SET')", "+OK"),
    ]);
}

#[test]
fn errors_keep_their_first_word_and_can_be_caught() {
    assert_answers(&[
        (
            "\nredis.call('X')",
            &format!("-WRONGTYPE no script: {}, on @user_script:2.", sha1_hex(b"\nredis.call('X')")),
        ),
        ("return redis.pcall('X').err", "$12 WRONGTYPE no"),
        ("return {pcall(redis.call, 'X')}", "*2 _ $12 WRONGTYPE no"),
        ("return {pcall(math.max, 1, 2)}", "*2 :1 :2"),
        ("return {xpcall(function() redis.call('X') end, type)}", "*2 _ $5 table"),
        ("error('mine')", "-ERR user_script:1: mine script: "),
        ("error({})", "-ERR unknown error"),
        ("local function f() return 1 + f() end f()", "-ERR user_script:1: stack overflow"),
        ("local function f() string.gsub('a', 'a', f) end f()", "-ERR "),
    ]);
}

#[test]
fn cjson_and_bit_work_as_in_redis() {
    assert_answers(&[
        (
            r"return cjson.encode({1.5, 'a/\n\1', {}, {k=cjson.null}, false})",
            r#"$39 [1.5,"a\/\n\u0001",{},{"k":null},false]"#,
        ),
        (
            r#"return cjson.decode(' {"a" : [1e2, true, "\\u00e9\\ud83d\\ude00\\"", [], false]} ').a"#,
            "*5 :100 :1 $7 é😀\" *0 _",
        ),
        (r"return cjson.decode(cjson.encode('\255\0')) == '\255\0'", ":1"),
        ("return cjson.decode('null') == cjson.null", ":1"),
        ("cjson.decode('[1,]')", "-ERR Cannot decode JSON: trailing comma"),
        ("cjson.decode('\"a')", "-ERR Cannot decode JSON: EOF"),
        ("cjson.decode('1 2')", "-ERR Cannot decode JSON: trailing characters"),
        (r#"return cjson.decode('["\255\n\\"é\\u00e9",\n1]')[1] == '\255\n"éé'"#, ":1"),
        (
            "return {(pcall(cjson.decode, '{')), (pcall(cjson.decode)), (pcall(cjson.encode, type))}",
            "*3 _ _ _",
        ),
        ("return cjson.encode({[0.5] = {[2] = 1}})", r#"$16 {"0.5":[null,1]}"#),
        (
            "for e = -30, 30 do for _, m in ipairs({1, -1/3, 2.5, 0.999999999999999}) do \
          local n = m * 10^e if cjson.encode(n) ~= tostring(n) then return cjson.encode(n) end end end",
            "_",
        ),
        ("cjson.encode(0/0)", "-ERR Cannot serialise number"),
        ("cjson.encode({[1e9] = 1})", "-ERR Cannot serialise table: excessively sparse"),
        (
            "return {bit.bnot(0), bit.lshift(1, 33), bit.band(-1, 6, '3'), bit.tohex(255, -4)}",
            "*4 :-1 :2 :2 $4 00FF",
        ),
    ]);
}

#[test]
fn the_deepest_json_fits_the_stack_of_a_main_thread() {
    let cases = &[
        ("return #cjson.encode(cjson.decode(('['):rep(1000) .. 1 .. (']'):rep(1000)))", ":2001"),
        (r#"cjson.decode(string.rep('{"a":', 2000))"#, "-ERR Cannot decode JSON: too many nested"),
        ("local t = {} t.a = t cjson.encode(t)", "-ERR Cannot serialise, excessive nesting"),
    ];
    std::thread::Builder::new().stack_size(8 << 20).spawn(|| assert_answers(cases)).unwrap().join().unwrap();
}

#[test]
fn json_cannot_get_around_the_limits() {
    assert_stopped(
        "",
        &[
            "local t = {('a'):rep(2^16)} for i = 1, 40 do t = {t, t} end pcall(cjson.encode, t)",
            "pcall(cjson.decode, '[' .. ('[],'):rep(2^22) .. '1]')",
        ],
    );
}

#[test]
fn luau_differs_from_lua_as_the_manual_says() {
    assert_answers(&[
        ("return string.gsub('a.b', '%.', '%-')", "-ERR "),
        ("return string.match('a', '%g')", "$1 a"),
        ("return type(cjson.encode_max_depth)", "$3 nil"),
    ]);
}

#[test]
fn a_script_sees_only_the_listed_names() {
    let names = "local names = {} for name in pairs(_G) do names[#names + 1] = name end table.sort(names) \
                 return {ok = table.concat(names, ' ')}";
    let expected = "+ARGV KEYS _G _VERSION assert bit cjson error getmetatable ipairs math next pairs pcall rawequal \
                    rawget rawset redis select setmetatable string table tonumber tostring type unpack xpcall";
    assert_answers(&[
        (names, expected),
        ("return os", "-ERR user_script:1: Script attempted to access nonexistent global variable 'os'"),
        ("return {type(('').pack), type(table.create)}", "*2 $3 nil $3 nil"),
    ]);
}

#[test]
fn nothing_survives_a_run() {
    let changes = [
        "leaked = 1",
        "KEYS = 1",
        "rawset(_G, 'leaked', 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = nil",
        "getmetatable('').__index = nil",
        "getmetatable('').__index.len = nil",
        "redis.call = nil",
        "cjson.null = 1",
        "table.insert(math, 1)",
    ];
    let scripts = Scripts::default();
    for source in changes {
        let error = shown(&eval(&scripts, source).unwrap());
        assert!(error.contains("Attempt to modify a readonly table"), "{source}: {error}");
    }
    assert_answers(&[("KEYS[1] = 1 redis.setresp(3)", "_"), ("return {KEYS[1], true}", "*2 $3 key :1")]);
    let draw = || {
        eval(&scripts, "local a, b = math.random(2^30), math.random(2^30) math.randomseed(1) return {a, b}")
    };
    let draws = [draw(), draw(), draw(), draw()];
    assert!(draws[1] != draws[2] || draws[2] != draws[3]);
}

#[test]
fn endless_work_is_stopped() {
    assert_stopped(
        "250 ms",
        &[
            "while true do pcall(function() while true do end end) end",
            "local function f() while true do end end xpcall(f, f) return 1",
            "xpcall(error, function() while true do end end) return 1",
            "return setmetatable({}, {__index = function() while true do end end}).x",
            "string.find(string.rep('a', 100), string.rep('a*', 20) .. 'b')",
            "local s, t = string.rep('a', 2^22), {} local a, b = s .. 'a', s .. 'b' \
             for i = 1, 1e4 do t[i] = i % 2 == 0 and a or b end table.sort(t)",
            "redis.pcall('MGET')",
        ],
    );
    assert_stopped("pattern", &["local s = string.rep('a', 2^20) pcall(s.find, s .. s, s .. 'b', 1, true)"]);
}

#[test]
fn memory_is_bounded_inside_and_outside_lua() {
    assert_stopped(
        "64 MiB",
        &[
            "pcall(pcall, string.rep, 'a', 2^27) return 1",
            "xpcall(function() string.rep('a', 2^27) end, function() return 1 end) return 1",
            "xpcall(error, function() string.rep('a', 2^27) end) return 1",
            "local t = {string.rep('a', 2^20)} for i = 1, 30 do t = {t, t} end return t",
            "local s, t = string.rep('a', 2^20), {} for i = 1, 100 do t[i] = s end pcall(redis.call, unpack(t))",
        ],
    );
    assert_stopped("nested", &["local t = {} t[1] = t return t", "local t = {} t.map = {[t] = 1} return t"]);
}

#[test]
fn only_source_text_of_a_bounded_size_and_depth_is_loaded() {
    let scripts = Scripts::default();
    let refusal = |source: &[u8]| shown(&scripts.load(source).unwrap_err());
    let bytecode = mlua::chunk::Compiler::new().compile("return 1").unwrap();
    assert!(refusal(&bytecode).starts_with("-ERR Error compiling script (new function): user_script:"));
    for piece in ["(", "{", "-", "1+", "a.", "'a'..", "function() return ", "`{", "a::{"] {
        let source = format!("return {}a", format!("{piece} ").repeat(5000));
        assert!(refusal(source.as_bytes()).starts_with("-ERR Error compiling"), "{piece}");
    }
    assert!(refusal(&[b' '; SOURCE_BYTES_MAX + 1]).starts_with("-ERR the script is longer"));
    assert_eq!(refusal(b"#!js\n"), "-ERR Unexpected engine in script shebang: #!js");
    assert_eq!(refusal(b"#!lua flags=x\n"), "-ERR Unexpected flag in script shebang: x");
}

#[test]
fn the_scripts_that_were_used_least_recently_are_dropped() {
    for (count, padding) in [(KEPT_SCRIPTS_MAX, 0), (KEPT_SOURCE_BYTES_MAX / 100_000, 100_000)] {
        let scripts = Scripts::default();
        let load = |number: usize| {
            scripts.load(format!("return {number}{}", " ".repeat(padding)).as_bytes()).unwrap().digest.clone()
        };
        let digests: Vec<_> = (0..count).map(load).collect();
        let run = |digest: &str| {
            let (Ok(reply) | Err(reply)) = scripts
                .source(digest.as_bytes())
                .and_then(|source| scripts.run(&source, [&[], &[]], 0, &mut fake));
            shown(&reply)
        };
        assert_eq!(run(&digests[0].to_uppercase()), ":0");
        load(count);
        assert!(run(&digests[1]).starts_with("-NOSCRIPT "));
        assert!(scripts.exists(digests[0].as_bytes()) && scripts.exists(digests[2].as_bytes()));
        scripts.flush();
        assert!(!scripts.exists(digests[0].as_bytes()));
    }
}
