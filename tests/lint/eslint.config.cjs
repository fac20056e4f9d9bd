// This file uses `require`, because `import` does not find packages below NODE_PATH.
module.exports = [require('@eslint/js').configs.recommended, ...require('typescript-eslint').configs.recommended]
