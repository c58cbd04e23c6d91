"""The leader finds which rows and which parts of the schema a transaction has changed."""
