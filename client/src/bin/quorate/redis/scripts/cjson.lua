-- The library `cjson` with its default settings. It is written in Lua so that the limits of a script hold for it,
-- and because its strings need not be UTF-8.
local null = ...
local format, gsub, match = string.format, string.gsub, string.match

local DEPTH_MAX = 1000
local UNESCAPED = { ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }
local ESCAPED = { ["\127"] = "\\u007f" }
for byte = 0, 31 do ESCAPED[string.char(byte)] = format("\\u%04x", byte) end
for letter, character in UNESCAPED do ESCAPED[character] = "\\" .. letter end

-- Returns 0 for a table that is written as an object.
local function array_length(value): number
    local last, count = 0, 0
    for key in next, value do
        if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
        last, count = math.max(last, key), count + 1
    end
    if last > 10 and last > 2 * count then error("Cannot serialise table: excessively sparse array", 0) end
    return last
end

local function encode(value, depth: number): string
    local kind = type(value)
    if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', ESCAPED) .. '"' end
    if kind == "boolean" then return tostring(value) end
    if value == nil or value == null then return "null" end
    if kind == "number" then
        return if value - value == 0 then format("%.14g", value) else error("Cannot serialise number: must not be NaN or Inf", 0)
    end
    if kind ~= "table" then error(`Cannot serialise {kind}: type not supported`, 0) end
    if depth > DEPTH_MAX then error(`Cannot serialise, excessive nesting ({depth})`, 0) end
    local parts = {}
    for index = 1, array_length(value) do parts[index] = encode(rawget(value, index), depth + 1) end
    if #parts > 0 then return "[" .. table.concat(parts, ",") .. "]" end
    for key, item in next, value do
        local name = if type(key) == "number" then encode(key, depth) else key
        if type(name) ~= "string" then error(`Cannot serialise {type(key)}: table key must be a number or string`, 0) end
        table.insert(parts, encode(name, depth) .. ":" .. encode(item, depth + 1))
    end
    return "{" .. table.concat(parts, ",") .. "}"
end

local function expect(found, what: string, at: number)
    return found or error(`Expected {what} but found invalid token at character {at}`, 0)
end

-- Returns the next character that is not a space, and the place after it.
local function token(text: string, at: number): (string, number)
    return match(text, "^[ \t\r\n]*(.?)()", at)
end

-- `at` is the place after the opening quote. Like `decode`, it also returns the place after the value.
local function decode_string(text: string, at: number): (string, number)
    local parts = {}
    while true do
        local plain, mark, letter, after = match(text, '^([^"\\]*)(.?)(.?)()', at)
        table.insert(parts, plain)
        if mark == '"' then return table.concat(parts), at + #plain + 1 end
        if letter == "u" then
            local code = tonumber(expect(match(text, "^%x%x%x%x", after), "an escape", after), 16)
            if code >= 0xD800 and code < 0xE000 then
                local low = expect(code < 0xDC00 and match(text, "^\\u([dD][c-fC-F]%x%x)", after + 4), "an escape", after)
                code, after = 0x10000 + (code - 0xD800) * 0x400 + tonumber(low, 16) - 0xDC00, after + 6
            end
            table.insert(parts, utf8.char(code))
            at = after + 4
        else
            table.insert(parts, expect(UNESCAPED[letter], "the end of a string", after - 1))
            at = after
        end
    end
end

local WORDS = { ["true"] = true, ["false"] = false, null = null }
local function decode(text: string, from: number, depth: number)
    local mark, at = token(text, from)
    if mark == '"' then return decode_string(text, at) end
    if mark ~= "[" and mark ~= "{" then
        local word, after = match(text, "^([%w.+-]*)()", at - #mark)
        return if WORDS[word] ~= nil then WORDS[word] else expect(tonumber(word), "value", at - #mark), after
    end
    if depth > DEPTH_MAX then error(`Found too many nested data structures ({depth}) at character {at - 1}`, 0) end
    local result, close = {}, if mark == "[" then "]" else "}"
    local first, after = token(text, at)
    if first == close then return result, after end
    repeat
        local key = #result + 1
        if close == "}" then
            mark, at = token(text, at)
            expect(mark == '"', "object key string", at - 1)
            key, at = decode_string(text, at)
            mark, at = token(text, at)
            expect(mark == ":", "colon", at - 1)
        end
        result[key], at = decode(text, at, depth + 1)
        mark, at = token(text, at)
    until mark ~= ","
    expect(mark == close, "comma or end", at - 1)
    return result, at
end

return {
    null = null,
    encode = function(value): string return encode(value, 1) end,
    decode = function(text: string)
        local value, at = decode(text, 1, 1)
        expect(token(text, at) == "", "the end", at)
        return value
    end,
}
