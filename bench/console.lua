-- wrk script for console.py: acquires and releases leases on new scopes, then prints JSON. Use one thread.
-- wrk has no per-connection state, so any connection releases the next granted lease.

local ACQUIRE = '{"write_set":[{"scope":"cycles/%s-%d","mode":"exclusive"}],"ttl_ms":5000}'

local round, headers, worker
local granted, number = {}, 0

-- Global, because `done` runs in another Lua state and reads them from the thread.
cycles, failure = 0, nil

function setup(thread)
  worker = thread
end

function init(args)
  round = args[1]
  headers = { Authorization = "Bearer " .. os.getenv("RINGFENCE_TOKEN"), ["Content-Type"] = "application/json" }
end

function request()
  local lease = table.remove(granted)
  if lease then return wrk.format("DELETE", "/v1/leases/" .. lease, headers) end
  number = number + 1
  return wrk.format("POST", "/v1/leases", headers, ACQUIRE:format(round, number))
end

function response(status, _, body)
  if status == 201 then
    table.insert(granted, body:match('"id":"(lse_[^"]+)"'))
  elseif status == 200 then
    cycles = cycles + 1
  else
    failure = body
  end
end

function done(summary)
  local errors = summary.errors
  local lost = errors.connect + errors.read + errors.write + errors.timeout
  print(('{"cycles":%d,"duration_us":%d,"lost":%d,"failure":%s}')
    :format(worker:get("cycles"), summary.duration, lost, worker:get("failure") or "null"))
end
