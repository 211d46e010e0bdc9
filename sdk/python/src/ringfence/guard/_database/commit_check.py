"""The statement that runs at a commit that is only a savepoint, as in autocommit or on an `atomic` route.

The handler may go on to remove a file, so it must stop here if the guard is going to reject its changes.
"""

NOTE_ROLE = "set_config('ringfence.role', current_setting('role'), true)"
"""An expression for the guard's own statement before the handler."""

# The handler may have set a role that cannot use our tables. A stored function can hide an advisory unlock,
# so this retains the locks too. An effect without protected tables notes no role, and has nothing to check.
CHECK_COMMIT = """DO $$ DECLARE handler_role text := current_setting('role'); BEGIN
    PERFORM set_config('role', current_setting('ringfence.role'), true)
    WHERE current_setting('ringfence.role', true) <> '';
    IF has_schema_privilege('ringfence', 'USAGE') THEN
        PERFORM ringfence.retain_advisory_locks();
        PERFORM ringfence.check_so_far();
    END IF;
    PERFORM set_config('role', handler_role, true);
END $$"""
