"""How to pickle types that pickle gets wrong or copies needlessly; `table` lists them all."""
