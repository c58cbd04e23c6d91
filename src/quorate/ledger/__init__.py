"""The records of transactions in the store. Programs write them, and nodes end orphans by them."""
