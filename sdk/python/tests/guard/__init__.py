"""The decisions that the guard makes outside its database."""
