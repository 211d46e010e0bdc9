-- wrk script for capacity.py: claims, starts and completes a range of operations, then prints JSON and exits.
-- wrk has no per-connection state, so X-Request-Id ties each response to its step. Use one thread.

local RESEND_AFTER_S, FAIL_AFTER_S = 10, 120

local next_number, last_number, remaining, key_format, claim_format, result_format, headers, idle_request
local ready, in_flight = {}, {}
local rejected, resent, last_rejection = 0, 0, "none"
local progressed_at, resent_at = os.time(), 0
local validated = false

local function fail(message)
  io.stderr:write(message, "\n")
  os.exit(1)
end

-- Stages 1, 2 and 3 are claim, start and complete.
local function new_step(number, stage, path, body)
  local key = key_format:format(stage, number)
  local text = ("POST %s HTTP/1.1\r\n%sIdempotency-Key: %s\r\nX-Request-Id: %s\r\nContent-Length: %d\r\n\r\n%s")
    :format(path, headers, key, key, #body, body)
  return { number = number, stage = stage, key = key, text = text }
end

-- wrk silently drops the request on a connection that breaks.
local function resend_if_stalled()
  if os.time() - math.max(progressed_at, resent_at) < RESEND_AFTER_S then return end
  for _, step in pairs(in_flight) do
    table.insert(ready, step)
    resent = resent + 1
  end
  in_flight, resent_at = {}, os.time()
end

function init(args)
  next_number, last_number = tonumber(args[1]), tonumber(args[2])
  key_format, claim_format, result_format = args[3], args[4], args[5]
  remaining = last_number - next_number + 1
  headers = ("Host: 127.0.0.1\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\n")
    :format(os.getenv("RINGFENCE_TOKEN"))
  idle_request = wrk.format("GET", "/healthz")
end

function request()
  -- wrk parses the first request without sending it.
  if not validated then
    validated = true
    return idle_request
  end
  if os.time() - progressed_at > FAIL_AFTER_S then
    fail(("no request succeeded for %d s; last rejection: %s"):format(FAIL_AFTER_S, last_rejection))
  end
  local step = table.remove(ready)
  if not step and next_number <= last_number then
    step = new_step(next_number, 1, "/v1/operations", claim_format:format(next_number))
    next_number = next_number + 1
  end
  -- A connection cannot pause while the last operations finish.
  if not step then
    resend_if_stalled()
    return idle_request
  end
  in_flight[step.key] = step
  return step.text
end

function response(status, response_headers, body)
  local step = in_flight[response_headers["x-request-id"]]
  if not step then return end
  in_flight[step.key] = nil
  if status == 503 or status == 429 then
    if rejected == 0 then io.stderr:write("first rejection: ", body, "\n") end
    rejected, last_rejection = rejected + 1, body
    table.insert(ready, step)
    return
  elseif status >= 300 then
    fail(("request %s returned %d: %s"):format(step.key, status, body))
  end

  progressed_at = os.time()
  local path = "/v1/operations/" .. body:match('"id":"(op_[^"]+)"')
  if step.stage == 1 then
    table.insert(ready, new_step(step.number, 2, path .. "/start", "{}"))
  elseif step.stage == 2 then
    table.insert(ready, new_step(step.number, 3, path .. "/complete", result_format:format(step.number)))
  else
    remaining = remaining - 1
    if remaining == 0 then
      print(('{"rejected":%d,"resent":%d}'):format(rejected, resent))
      os.exit(0)
    end
  end
end
