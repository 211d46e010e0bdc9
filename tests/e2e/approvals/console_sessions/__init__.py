"""The console's sessions, and the endpoints behind them."""
