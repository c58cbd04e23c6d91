"""Any copy answers queries, streams results and files, and reports changed rows."""
