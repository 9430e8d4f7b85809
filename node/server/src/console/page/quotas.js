// Shows the quotas with their use.
