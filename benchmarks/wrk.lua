-- The requests that wrk sends, the check of its responses, and one line of figures.
--
-- wrk.py puts a table called settings in front of this script, and documents its fields.

local ffi = require("ffi")
ffi.cdef[[
   struct moment { long seconds, nanoseconds; };
   int clock_gettime(int clock, struct moment *now);
]]
local moment = ffi.new("struct moment")

local function now()
   ffi.C.clock_gettime(1, moment)
   return tonumber(moment.seconds) + tonumber(moment.nanoseconds) / 1e9
end

local only_thread

function setup(thread)
   only_thread = thread
end

-- These are global so that done() can read them from the thread.
warm_up_requests, warm_up_seconds, unexpected = 0, 0, 0

local calls = 0
local is_warm = settings.warm_up == 0
local started
local since = string.format("%d", settings.since)

function init(arguments)
   started = now()
end

local function key()
   local number = settings.first + calls * settings.stride % settings.count
   return string.format("key%09d", number)
end

local ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

-- Three characters in base64. Keys have only a thousand different groups.
local encoded = setmetatable({}, {__index = function(known, group)
   local first, second, third = string.byte(group, 1, 3)
   local bits, text = first * 65536 + second * 256 + third, ""
   for shift = 18, 0, -6 do
      local place = bit.band(bit.rshift(bits, shift), 63) + 1
      text = text .. string.sub(ALPHABET, place, place)
   end
   known[group] = text
   return text
end})

local function key_in_base64()
   return (string.gsub(key(), "...", encoded))
end

local placeholders = {
   ["@KEY@"] = settings.is_base64 == 1 and key_in_base64 or key,
   ["@PREFIX@"] = function() return string.sub(key(), 1, -2) end,
   ["@SINCE@"] = function() return since end,
   ["@TOKEN@"] = function() return string.format("%s%012d", settings.nonce, calls) end,
}

local parts = {}

function request()
   if not is_warm then
      local seconds = now() - started
      if seconds >= settings.warm_up then
         is_warm = true
         warm_up_requests, warm_up_seconds = calls, seconds
      end
   end
   for place, part in ipairs(settings.parts) do
      local fill = placeholders[part]
      parts[place] = fill and fill() or part
   end
   calls = calls + 1
   return table.concat(parts)
end

local function occurrences(body, text)
   local count, at = 0, string.find(body, text, 1, true)
   while at do
      count, at = count + 1, string.find(body, text, at + 1, true)
   end
   return count
end

-- This function makes wrk copy every response into Lua, which takes processor time from
-- the servers. So it is only defined where the status is not enough.
local is_checked, has_since = settings.expected ~= "", settings.since >= 0
if is_checked or has_since then
   function response(status, headers, body)
      -- wrk itself counts a status of 400 or more.
      if status >= 400 then
         return
      end
      if is_checked and occurrences(body, settings.expected) ~= settings.expected_count then
         unexpected = unexpected + 1
      end
      if has_since then
         since = headers["Hraftd-Index"] or string.match(body, '"index": ?(%d+)') or since
      end
   end
end

function done(summary, latency, requests)
   local errors = summary.errors
   local skipped = only_thread:get("warm_up_requests")
   io.write(string.format(
      'figures {"requests": %d, "warm_up_requests": %d, "seconds": %.6f, "p50_us": %d, '
      .. '"p99_us": %d, "bad": %d, "socket_errors": %d, "timeouts": %d}\n',
      summary.requests - skipped, skipped,
      summary.duration / 1e6 - only_thread:get("warm_up_seconds"),
      latency:percentile(50), latency:percentile(99),
      errors.status + only_thread:get("unexpected"),
      errors.connect + errors.read + errors.write, errors.timeout))
end
