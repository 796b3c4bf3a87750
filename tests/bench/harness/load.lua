-- The script of wrk for `Wrk` in load.py. It sends requests from a file, in a random order.
local requests = {}

function init(arguments)
  local file = assert(io.open(arguments[1], "rb"))
  local delay_ms, responses_left = tonumber(arguments[2]), tonumber(arguments[3])
  -- Each request follows a line with its length.
  for length in file:lines() do
    requests[#requests + 1] = file:read(tonumber(length))
  end
  math.randomseed(os.time())
  -- wrk is slower if these functions exist.
  if delay_ms > 0 then
    delay = function() return math.random(0, 2 * delay_ms) end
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
  print("result", summary.requests, failed, latency:percentile(99))
end
