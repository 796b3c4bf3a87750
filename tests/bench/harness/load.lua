-- The script of wrk for `Wrk` in load.py. It sends requests from a file, in a random order.
local requests = {}

-- Lua's own clock has only whole seconds.
local function now_ms()
  local file = assert(io.open("/proc/uptime"))
  local seconds = file:read("*n")
  file:close()
  return seconds * 1000
end

function init(arguments)
  local file = assert(io.open(arguments[1], "rb"))
  local delay_ms, responses_left = tonumber(arguments[2]), tonumber(arguments[3])
  local idle_ms, connections_left = tonumber(arguments[4]), tonumber(arguments[5])
  -- Each request follows a line with its length.
  for length in file:lines() do
    requests[#requests + 1] = file:read(tonumber(length))
  end
  -- With the time as their seed, concurrent loads would send the same requests at the same moments.
  math.randomseed(tonumber(arguments[6]))
  -- wrk is slower if these functions exist.
  if delay_ms > 0 or idle_ms > 0 then
    local start_ms = now_ms() + idle_ms
    delay = function()
      local wait_ms = math.random(0, 2 * delay_ms)
      if connections_left == 0 then return wait_ms end
      connections_left = connections_left - 1
      return math.max(0, start_ms - now_ms()) + wait_ms
    end
  end
  if responses_left > 0 then
    response = function()
      responses_left = responses_left - 1
      if responses_left == 0 then wrk.thread:stop() end
    end
  end
end

function request()
  return requests[math.random(#requests)]
end

function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status
  print("result", summary.requests, failed, latency:percentile(99), latency:percentile(50))
end
