"""The intent stores of `once`. A new reader can skip them."""
