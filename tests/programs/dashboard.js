// Drives the dashboard as a user would. Usage: node dashboard.js SCENARIO PASSWORD NODES_AS_JSON
require('./dashboard/harness').run({
  ...require('./dashboard/alerts'),
  ...require('./dashboard/data'),
  ...require('./dashboard/edits'),
  ...require('./dashboard/keys'),
  ...require('./dashboard/operations'),
  ...require('./dashboard/search'),
  ...require('./dashboard/types'),
});
