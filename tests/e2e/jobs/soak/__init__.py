"""The soak in chaos/shop_soak, and the proof of its checker."""
