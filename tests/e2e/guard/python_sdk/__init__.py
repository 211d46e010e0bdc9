"""Black-box tests of the guarded SDK examples. `library` tests the Python guard in process."""
