// The compliance checker downloads the description of the Pinning Service API from GitHub. With `node --require`, this
// file makes it read the copy in PINNING_SPECIFICATION instead, so that the test needs no internet.

const { realpathSync } = require('node:fs')
const { createRequire } = require('node:module')

const parser = createRequire(realpathSync(process.argv[1]))('swagger-parser')
const read = parser.dereference.bind(parser)
parser.dereference = () => read(process.env.PINNING_SPECIFICATION)

// Node.js no longer has these functions, which the checker's library enjoi calls.
Object.assign(require('node:util'), {
  isFunction: (value) => typeof value === 'function',
  isNumber: (value) => typeof value === 'number',
  isObject: (value) => value !== null && typeof value === 'object',
  isUndefined: (value) => value === undefined,
})
