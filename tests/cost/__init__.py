"""The law of cost: work grows no faster than the job, and every turn is short."""
