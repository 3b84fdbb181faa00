-- The two rules of the backend `brokers` that HAProxy's configuration cannot express.

local function slots_in_use()
    local found = {}
    for name, server in pairs(core.backends.brokers.servers) do
        local address = server:get_addr():match("^[%d.]+")
        local stats = address and server:get_stats()
        if stats then
            local is_up = not (stats.status:find("^DOWN") or stats.status:find("^MAINT"))
            local responded = is_up and (stats.check_status or ""):find("L7OK")
            found[name] = {
                server = server,
                address = address,
                is_up = is_up,
                is_ready = responded and stats.check_code == 200,
            }
        end
    end
    return found
end

local slot_by_address = {}

-- New connections go to the brokers that are ready, or to all that respond if none is ready.
core.register_task(function()
    while true do
        local slots = slots_in_use()
        local any_is_ready = false
        local by_address = {}
        for name, slot in pairs(slots) do
            any_is_ready = any_is_ready or slot.is_ready
            if slot.is_up then by_address[slot.address] = name end
        end
        slot_by_address = by_address
        for _, slot in pairs(slots) do
            slot.server:set_weight((slot.is_ready or not any_is_ready) and "1" or "0")
        end
        core.msleep(500)
    end
end)

-- A connection to one broker uses that broker's slot, so that it ends if the broker freezes.
core.register_fetches("wanted_slot", function(transaction)
    return slot_by_address[transaction:get_var("sess.address") or ""] or "none"
end)
