-- All that a script can see, and the function that runs one. This file itself has all of Luau.
-- A function of Rust fails only at a limit, so it is called only with arguments that were checked here.
local json, sha1_hex, refuse_search = ...

-- Between two looks at the time, a search can compare each byte of a string with each byte of a pattern.
local SEARCH_STEPS_MAX = 2 ^ 28

-- Of the current run.
local command, is_resp3, error_line

local function pick(library, names: string)
    local picked = {}
    for name in names:gmatch("%S+") do picked[name] = assert(library[name], name) end
    return picked
end

local globals = pick(_G, [[assert error getmetatable ipairs next pairs rawequal rawget rawset select setmetatable
    tonumber type unpack]])
globals._G, globals._VERSION = globals, "Lua 5.1"
globals.string = pick(string, "byte char format len lower rep reverse sub upper")
globals.table = pick(table, "concat getn insert maxn remove")
globals.math = pick(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max
    min modf pi pow rad random randomseed sin sinh sqrt tan tanh]])

function globals.tostring(value): string
    return if type(value) == "number" then string.format("%.14g", value) else tostring(value)
end

local function or_raise(value, problem)
    return if problem then error(problem, 0) else value
end
globals.cjson = { null = json.null }
function globals.cjson.encode(value): string return or_raise(json.encode(value)) end
function globals.cjson.decode(text) return or_raise(json.decode(string.sub(text, 1))) end

local function length(text): number
    return if type(text) == "string" then #text else 32
end
for name, search in pick(string, "find gmatch gsub match") do
    globals.string[name] = function(text, pattern, ...)
        if length(text) * length(pattern) > SEARCH_STEPS_MAX then refuse_search() end
        return search(text, pattern, ...)
    end
end

-- Only a comparison that is written in Lua looks at the time.
function globals.table.sort(list, is_less)
    table.sort(list, function(a, b) return if is_less then is_less(a, b) else a < b end)
end

-- No script may catch a limit.
local function unless_limit(is_ok: boolean, ...)
    local problem = ...
    if not is_ok and (problem == "not enough memory" or typeof(problem) == "error") then error(problem, 0) end
    return is_ok, ...
end
local function handled(handler, is_ok: boolean, ...)
    if is_ok then return true, ... end
    return false, (select(2, unless_limit(pcall(handler, (...)))))
end
local function error_text(problem)
    return type(problem) == "table" and type(rawget(problem, "err")) == "string" and problem.err or problem
end
function globals.pcall(...) return handled(error_text, unless_limit(pcall(...))) end
function globals.xpcall(body, handler) return handled(handler, unless_limit(pcall(body))) end

-- The results of `bit` have a sign, and its shifts go round at 32.
local function signed(bits: number): number return if bits < 2 ^ 31 then bits else bits - 2 ^ 32 end
local bit = {}
for name, operation in pick(bit32, "band bnot bor bxor") do
    bit[name] = function(...) return signed(operation(...)) end
end
local shifts = pick(bit32, "arshift lshift rshift")
shifts.rol, shifts.ror = bit32.lrotate, bit32.rrotate
for name, shift in shifts do
    bit[name] = function(bits, count) return signed(shift(bits, bit32.band(count, 31))) end
end
function bit.tobit(bits): number return bit.bor(bits) end
function bit.bswap(bits): number return signed(bit32.byteswap(bits)) end
function bit.tohex(bits, digits): string
    digits = bit.tobit(digits or 8)
    return string.format(if digits < 0 then "%08X" else "%08x", bit32.bor(bits)):sub(9 - math.min(math.abs(digits), 8))
end

local function check(is_met, text: string)
    if not is_met then error({ err = "ERR " .. text }) end
end
local WRONG_ARGUMENTS = "ERR wrong number or type of arguments"
local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
}
function redis.call(...)
    local is_error, reply = command({ ... }, select("#", ...), is_resp3)
    return if is_error then error(reply) else reply
end
function redis.pcall(...) return (select(2, command({ ... }, select("#", ...), is_resp3))) end
function redis.status_reply(text, extra)
    return if type(text) == "string" and extra == nil then { ok = text } else { err = WRONG_ARGUMENTS }
end
function redis.error_reply(text, extra)
    if type(text) ~= "string" or extra ~= nil then return { err = WRONG_ARGUMENTS } end
    text = string.gsub(text, "^%-", "")
    return { err = if string.find(text, " ") then text else "ERR " .. text }
end
function redis.sha1hex(...): string
    check(select("#", ...) == 1, "wrong number of arguments")
    local text = ...
    return sha1_hex(if type(text) == "string" or type(text) == "number" then globals.tostring(text) else "")
end
function redis.setresp(version)
    check(tonumber(version) == 2 or tonumber(version) == 3, "RESP version must be 2 or 3.")
    is_resp3 = tonumber(version) == 3
end
function redis.log() end
function redis.set_repl() end
function redis.replicate_commands(): boolean return true end
globals.bit, globals.redis = bit, redis

getmetatable("").__index = globals.string
table.freeze(getmetatable(""))
setmetatable(globals, table.freeze({
    __index = function(_, name)
        error(`Script attempted to access nonexistent global variable '{name}'`, 2)
    end,
}))
for _, value in next, globals do
    if type(value) == "table" then table.freeze(value) end
end

local function note_line(problem)
    for level = 2, 8 do
        local source, line = debug.info(level, "sl")
        if source == "user_script" then
            error_line = line
            break
        end
    end
    return problem
end

-- Returns the script's result, in which an ordinary error is a table. Fails only at a limit.
local function run(script, digest: string, run_command, seed: number)
    command, is_resp3, error_line = run_command, false, 0
    math.randomseed(seed)
    local is_ok, result = xpcall(script, note_line)
    if unless_limit(is_ok, result) then return result, is_resp3 end
    local text = if type(result) == "table" then error_text(result) else "ERR " .. globals.tostring(result)
    text = if type(text) == "string" then string.gsub(text, "attempt to modify", "Attempt to modify", 1) else "ERR unknown error"
    return { err = `{text} script: {digest:lower()}, on @user_script:{error_line}.` }, is_resp3
end

return globals, run
