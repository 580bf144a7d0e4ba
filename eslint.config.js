// For `cargo xtask lint`, which installs these packages under target/ and sets NODE_PATH.
const js = require('@eslint/js');
const globals = require('globals');

const dashboard = 'crates/web/dashboard/**/*.js';

module.exports = [
  // bullmq.js predates the linter.
  { ignores: ['**/target/', 'tests/programs/bullmq.js'] },
  js.configs.recommended,
  { files: [dashboard], languageOptions: { globals: globals.browser } },
  { ignores: [dashboard], languageOptions: { sourceType: 'commonjs', globals: globals.node } },
];
