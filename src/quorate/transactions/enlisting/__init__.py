"""Makes the engines, connections and ORMs of a program parts of its transactions."""
